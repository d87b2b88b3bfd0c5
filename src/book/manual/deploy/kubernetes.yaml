# Three nodes in Raft mode. Put your image's name into a copy of this file, and follow "Kubernetes"
# in src/book/manual/operations.md.

apiVersion: apps/v1
kind: StatefulSet
metadata: {name: kv}
spec:
  replicas: 3
  serviceName: kv
  # No node is ready until it has found the others, so a pod must not wait for the previous one.
  podManagementPolicy: Parallel
  # With `Parallel`, an automatic update may stop a pod while another is down, and lose the quorum.
  updateStrategy: {type: OnDelete}
  selector: {matchLabels: {app: kv}}
  template:
    metadata: {labels: {app: kv}}
    spec:
      affinity:
        # Two pods on one machine would fail together.
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app: kv}}
      containers:
        - name: kvstore
          image: registry.example/kvstore:VERSION
          command: [sh, -c]
          # Change `cluster.local` if your cluster's domain differs, but keep the dot after it. A
          # pod that is being replaced has no DNS record. Without the dot, its peers would try its
          # name with each search domain, and could find a stranger.
          args:
            - |
              suffix="kv.$NAMESPACE.svc.cluster.local.:8080"
              exec kvstore server --raft --cluster shop --advertise "$HOSTNAME.$suffix" \
                  --bootstrap-expect 3 --peer "kv-0.$suffix,kv-1.$suffix,kv-2.$suffix"
          env:
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: KVSTORE_PASSWORD_FILE, value: /secret/password}
            # If clients used up the pod's threads, the liveness probe would fail.
            - {name: KVSTORE_MAX_CONNECTIONS, value: "1000"}
          livenessProbe: {httpGet: {path: /livez, port: 8080}}
          readinessProbe: {httpGet: {path: /readyz, port: 8080}}
          # SIGTERM closes the port at once, but Kubernetes needs a moment to stop sending new
          # connections.
          lifecycle: {preStop: {exec: {command: [sleep, "5"]}}}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /secret}
      volumes: [{name: secret, secret: {secretName: kv, defaultMode: 0400}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
---
# This service gives the pods their names, which the nodes need before they are ready.
apiVersion: v1
kind: Service
metadata: {name: kv}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app: kv}, ports: [{port: 8080}]}
---
# Clients use this service. Through `kv`, they would also reach nodes that are loading or have no
# leader.
apiVersion: v1
kind: Service
metadata: {name: kv-client}
spec: {selector: {app: kv}, ports: [{port: 8080}]}
---
# Draining a machine must wait while another pod is down.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: kv}
spec: {maxUnavailable: 1, selector: {matchLabels: {app: kv}}}
