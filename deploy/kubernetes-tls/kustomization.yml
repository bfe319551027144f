# The same cluster with TLS. Its certificates come from cert-manager, which must be installed:
#
#   kubectl apply -k deploy/kubernetes-tls
#
# cert-manager renews the certificates in time. Then tell each server to read them (docs/how-to/security.md).
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../kubernetes
  - certificates.yml
patches:
  - target: {kind: StatefulSet|Job}
    patch: |
      - op: add
        path: /spec/template/spec/volumes/-
        value: {name: tls, secret: {secretName: sentrio-tls, defaultMode: 0440}}
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/-
        value: {name: tls, mountPath: /tls, readOnly: true}
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: TLS, value: /tls}
