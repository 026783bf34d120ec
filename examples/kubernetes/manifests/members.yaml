# The members of a group: three pods with a name and a volume each. ../README.md explains how to operate them.
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
spec:
  clusterIP: None # gives each pod a name of its own, such as quorate-0.quorate
  publishNotReadyAddresses: true # members have to find each other before they can become ready
  selector:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/component: member
  ports:
    - name: quorate
      port: 7401
      targetPort: quorate
    - name: http
      port: 8080
      targetPort: http
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
spec:
  serviceName: quorate
  replicas: 3 # the pods of QUORATE_FORM
  podManagementPolicy: Parallel # no founder is ready before all founders run
  minReadySeconds: 5
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/component: member
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
        app.kubernetes.io/component: member
    spec:
      terminationGracePeriodSeconds: 40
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
      affinity:
        podAntiAffinity:
          # Two members on one host are a majority that fails together. Remove this rule on a test cluster of one host.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: quorate
                  app.kubernetes.io/component: member
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: quorate
                    app.kubernetes.io/component: member
      containers:
        - name: service
          image: quorate-example:1
          ports:
            - name: quorate
              containerPort: 7401
            - name: http
              containerPort: 8080
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: HTTP_LISTEN
              value: 0.0.0.0:8080
            - name: QUORATE_DATA_DIR
              value: /data/member
            - name: QUORATE_LISTEN
              value: 0.0.0.0:7401
            - name: QUORATE_ADVERTISE # a name, because the address of a pod changes
              value: $(POD_NAME).quorate:7401
            - name: QUORATE_FORM # never change this list after the first start
              value: quorate-0.quorate:7401,quorate-1.quorate:7401,quorate-2.quorate:7401
            - name: QUORATE_QUOTA # the volume also holds the log, and a second state during a defragmentation
              value: 2GiB
            - name: QUORATE_SECRET # kubectl create secret generic quorate --from-literal=secret=$(openssl rand -hex 32)
              valueFrom:
                secretKeyRef:
                  name: quorate
                  key: secret
            - name: QUORATE_ENDPOINTS # for `kubectl exec quorate-0 -- quorate status`
              value: $(QUORATE_FORM)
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
              path: /readyz
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2 # one failure may be an election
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
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce] # a local disk or a block device, not a network file system
        resources:
          requests:
            storage: 8Gi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
spec:
  maxUnavailable: 1 # a member is evicted only while the two others are ready
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/component: member
