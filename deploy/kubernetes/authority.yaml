# The cluster's CA and its first node. The agent's container does not mount the CA.
# See "Kubernetes" in docs/operations/containers.md for instructions.
apiVersion: v1
kind: Service
metadata:
  name: parley
  labels: {app.kubernetes.io/name: parley}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # pods must discover each other before they are ready
  selector: {app.kubernetes.io/name: parley}
  ports:
    - {name: gossip, port: 7946}
    - {name: monitor, port: 7949}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: parley-first
spec:
  serviceName: parley
  replicas: 1 # a second pod would create a second cluster
  selector:
    matchLabels: {app.kubernetes.io/name: parley, app.kubernetes.io/component: first}
  template:
    metadata:
      labels: {app.kubernetes.io/name: parley, app.kubernetes.io/component: first}
    spec:
      terminationGracePeriodSeconds: 60 # at least 5 s above --grace; SIGTERM shuts the agent down gracefully
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: authority # run "parley ca" here; the container idles by watching an unused topic, because "sleep" as PID 1 would ignore SIGTERM
          image: parley
          imagePullPolicy: IfNotPresent
          restartPolicy: Always # a sidecar (Kubernetes 1.29), so that it keeps running even if "setup" fails
          args:
            - listen
            - --wait
            - --watch
            - --topic=unused
          env:
            - {name: PARLEY_CA_CA, value: /ca/parley}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: ca, mountPath: /ca}
            - {name: run, mountPath: /run}
        - name: setup # creates the cluster, and rebuilds the node if the volume "data" is lost
          image: parley
          imagePullPolicy: IfNotPresent
          args:
            - init
            - --setup
            - --identity=/data/identity
            - --seed=parley.$(POD_NAMESPACE).svc
            - --retry-join=parley.$(POD_NAMESPACE).svc
            - first
          env:
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: PARLEY_CA_CA, value: /ca/parley}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: ca, mountPath: /ca}
            - {name: data, mountPath: /data}
      containers:
        - name: parley
          image: parley
          imagePullPolicy: IfNotPresent
          args:
            - agent
            - --identity=/data/identity
            - --data-dir=/data/parley
            - --retry-join=parley.$(POD_NAMESPACE).svc
            - --outbox-at=parley-0,parley-1,parley-2
            - --bind=$(POD_IP)
            - --monitor=[::]:7949
            - --log-format=json
          env:
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          ports:
            - {name: gossip, containerPort: 7946} # all traffic between nodes
            - {name: gossip-udp, containerPort: 7946, protocol: UDP} # optional
            - {name: monitor, containerPort: 7949}
          startupProbe: # the agent verifies its outbox before it responds
            httpGet: {path: /livez, port: monitor}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /livez, port: monitor}
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: monitor}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: run, mountPath: /run}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: run
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        - name: tmp # the temporary files of handlers
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 2Gi}
    - metadata:
        name: ca
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
