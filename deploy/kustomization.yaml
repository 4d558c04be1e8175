# SPDX-License-Identifier: Apache-2.0
# Three nodes of any program of rguard_main() (docs/operate/containers.md). Copy this file and statefulset.yml into a
# folder, and put in your namespace, image, sizes and flags.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [statefulset.yml]
namespace: tally
images:
  - {name: rguard-kv, newName: registry.example.com/tally, newTag: "1.0"}
patches:
  - target: {kind: StatefulSet}
    patch: |
      - {op: replace, path: /spec/template/spec/containers/0/resources/requests/memory, value: 1Gi}
      - {op: replace, path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage, value: 10Gi}
      - op: replace
        path: /spec/template/spec/containers/0/args
        value:
          - --id=$(ID)
          - --dir=/data/node
          - --peers=1=raftguard-1.raftguard:7101,2=raftguard-2.raftguard:7101,3=raftguard-3.raftguard:7101
          # [::] takes IPv4 and IPv6. A kernel without IPv6 needs 0.0.0.0 in all three places.
          - --bind=[::]:7101
          - --key-file=/secret/cluster.key
          - --listen=[::]:7201
          - --announce=raftguard-$(ID).raftguard.$(NAMESPACE).svc:7201
          - --metrics=[::]:7301

  # The rest takes the name of the example server out of the objects. Leave it as it is.
  - target: {kind: StatefulSet}
    patch: |
      - {op: replace, path: /spec/template/spec/containers/0/name, value: raftguard}
      - {op: replace, path: /spec/template/spec/volumes/0/secret/secretName, value: raftguard}
  - target: {name: rguard-kv}
    patch: |
      - {op: replace, path: /metadata/name, value: raftguard}
  - target: {name: rguard-kv-clients}
    patch: |
      - {op: replace, path: /metadata/name, value: raftguard-clients}
labels:
  - {pairs: {app: raftguard}, includeSelectors: true}
