"""Kubernetes for the tests of the Helm chart: its real control plane, and a kubelet of our own."""
