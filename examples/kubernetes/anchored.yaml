# Any number of replicas, with an anchor in Kubernetes' API. docs/anchor.md explains it.
# Do not apply this over a running replicas.yaml: that page has the two steps that keep the data.
# The last pod needs its rights to close the anchor. So Helm keeps the first three objects.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: counter
  annotations:
    helm.sh/resource-policy: keep
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: counter
  annotations:
    helm.sh/resource-policy: keep
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [counter-anchor]
    verbs: [get, update, patch]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [counter-anchor]
    verbs: [get, update]
  # Kubernetes cannot limit this verb to a name. docs/stores.md shows how to do without it.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: counter
  annotations:
    helm.sh/resource-policy: keep
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: counter
subjects:
  - kind: ServiceAccount
    name: counter
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: counter
spec:
  replicas: 2
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0 # a voter that stops finds a successor at once
  selector:
    matchLabels:
      app.kubernetes.io/name: counter
  template:
    metadata:
      labels:
        app.kubernetes.io/name: counter
      annotations:
        # Otherwise the emptyDir keeps the Cluster Autoscaler from removing the pod's host.
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: data
        # Replicas call each other's IP addresses, which Istio's sidecars refuse under strict mTLS.
        # QUORATE_SECRET encrypts and authenticates these connections.
        traffic.sidecar.istio.io/excludeInboundPorts: "7401"
        traffic.sidecar.istio.io/excludeOutboundPorts: "7401"
        config.linkerd.io/opaque-ports: "7401"
    spec:
      terminationGracePeriodSeconds: 40 # a run of a job gets 15 s, and a replica 20 s to leave
      serviceAccountName: counter
      enableServiceLinks: false # a service named quorate-something would add variables that begin with QUORATE_
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        # Replicas on one host fail together, and their successors then wait for a permit.
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: counter
          matchLabelKeys: [pod-template-hash] # the old pods of a rollout do not count
      affinity:
        # A spread constraint for zones would turn the one above off on nodes without a zone.
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: counter
                matchLabelKeys: [pod-template-hash]
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: counter
                matchLabelKeys: [pod-template-hash]
      containers:
        - name: service
          image: quorate-example:1
          ports:
            - name: quorate
              containerPort: 7401
            - name: http
              containerPort: 8080
          env:
            - name: QUORATE_ANCHOR
              value: kubernetes:counter
            - name: QUORATE_GROUP_NAME
              value: counter
            - name: QUORATE_ZONE # empty, and so not set, unless the cluster copies this label from the host to the pod
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            - name: QUORATE_HOST_ID # the leader gives the votes to pods on different hosts
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            - name: QUORATE_DATA_DIR
              value: /data/replica
            - name: QUORATE_LISTEN
              value: 0.0.0.0:7401 # "[::]:7401" if the pods have only IPv6, and likewise for HTTP_LISTEN
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: QUORATE_ADVERTISE
              value: $(POD_IP):7401 # "[$(POD_IP)]:7401" with IPv6
            - name: QUORATE_SECRET # kubectl create secret generic quorate --from-literal=secret=$(openssl rand -hex 32)
              valueFrom:
                secretKeyRef:
                  name: quorate
                  key: secret
            - name: HTTP_LISTEN
              value: 0.0.0.0:8080
          startupProbe: # for a service that awaits a lock before it listens, as for a migration
            httpGet:
              path: /livez
              port: http
            periodSeconds: 1
            failureThreshold: 400
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          readinessProbe:
            httpGet:
              path: /rolloutz # /readyz fails during a long outage of the API
              port: http
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 4
          resources:
            # There is no limit for the processor: a throttled leader sends its heartbeats late.
            requests:
              cpu: 250m
              memory: 256Mi
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
      volumes:
        - name: data
          emptyDir: {} # outlasts a restart of the container
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: counter
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: counter
