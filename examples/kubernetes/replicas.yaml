# Identical replicas without volumes, which run a group among themselves. README.md explains how to operate them.
apiVersion: v1
kind: Service
metadata:
  name: counter-peers
spec:
  clusterIP: None # the name resolves to the addresses of the pods
  publishNotReadyAddresses: true # new pods could found a second group beside pods that the name leaves out
  selector:
    app.kubernetes.io/name: counter
  ports:
    - name: quorate
      port: 7401
      targetPort: quorate
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: counter
spec:
  replicas: 3 # at least QUORATE_EXPECT at the first start; 0 deletes the data
  strategy:
    type: RollingUpdate # Recreate would delete the data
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
      automountServiceAccountToken: false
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
        # Two voters on one host are a majority that fails together.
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
            - name: QUORATE_PEERS
              value: counter-peers:7401
            - name: QUORATE_EXPECT
              value: "3"
            # A rollout stops at old pods that crash or lack quorate. To replace them, and give up
            # any data that they have, set QUORATE_ACCEPT_DATA_LOSS to "true" for that rollout.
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
            - name: QUORATE_SECRET # kubectl create secret generic quorate --from-literal=secret=$(openssl rand -hex 32)
              valueFrom:
                secretKeyRef:
                  name: quorate
                  key: secret
            - name: HTTP_LISTEN
              value: 0.0.0.0:8080
            - name: QUORATE_ENDPOINTS # for `kubectl exec deployment/counter -- quorate status`
              value: $(QUORATE_PEERS)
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
              path: /rolloutz # /readyz would fail in all pods when the majority is lost
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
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
