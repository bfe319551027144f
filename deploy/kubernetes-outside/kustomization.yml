# The same cluster, which clients outside of Kubernetes can use, too:
#
#   kubectl apply -k deploy/kubernetes-outside
#
# They are redirected to the machines' addresses and the ports in services.yml, and clients in pods to the
# pods. If the machines cannot be reached from outside, use load balancers (docs/how-to/networks.md).
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../kubernetes
  - services.yml
patches:
  - target: {kind: StatefulSet, name: sentrio}
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: OUTSIDE_ADDRESS, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
      # the port of sentrio-0; the next pods have the next ones
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: OUTSIDE_PORTS, value: "30100"}
      # the network of the pods, whose clients use the pods' addresses
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: INSIDE, value: 10.0.0.0/8}
