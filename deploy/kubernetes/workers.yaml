# Any number of agents that share one invitation. Each generates its own key and joins under its pod's name.
# A pod has no data directory, so it stores group jobs on the servers of parley.yaml and refuses jobs for a named node.
# See "Kubernetes" in docs/operations/containers.md for instructions.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: worker
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: parley-worker}
  template:
    metadata:
      labels: {app.kubernetes.io/name: parley-worker}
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
      containers:
        - name: parley
          image: parley
          imagePullPolicy: IfNotPresent
          args:
            - agent
            - --name=$(POD_NAME)
            - --identity=/data/identity
            - --retry-join=file:/invitation
            - --retry-join=parley.$(POD_NAMESPACE).svc
            - --outbox-at=parley-0,parley-1,parley-2
            - --bind=$(POD_IP)
            - --monitor=[::]:7949
            - --log-format=json
            - --socket-group=65532
            - --grace=40s
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          ports:
            - {name: gossip, containerPort: 7946} # all traffic between nodes
            - {name: gossip-udp, containerPort: 7946, protocol: UDP} # optional
            - {name: monitor, containerPort: 7949}
          startupProbe: # the agent enrolls before it responds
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
            - {name: invitation, mountPath: /invitation, subPath: invitation}
            - {name: data, mountPath: /data}
            - {name: run, mountPath: /run}
            - {name: tmp, mountPath: /tmp}
        # Kubernetes kills all processes of a container that runs out of memory, so handlers run apart from the agent.
        - name: handler
          image: parley # replace the image and --exec with your application's
          imagePullPolicy: IfNotPresent
          args:
            - listen
            - --wait
            - --group=workers
            - --topic=hash
            - --exec=sha256sum
            - --grace=40s
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 1Gi}
          securityContext:
            runAsUser: 1000 # may use the agent's socket as a member of its group, but not administer the agent
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: run, mountPath: /run, readOnly: true}
            - {name: scratch, mountPath: /tmp}
      volumes:
        - name: invitation
          secret: {secretName: parley-workers, defaultMode: 0440}
        - name: data # the identity, which is deleted with the pod
          emptyDir: {}
        - name: run # the agent's control socket
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        - name: tmp # the inbox
          emptyDir: {}
        - name: scratch # the temporary files of handlers
          emptyDir: {}
