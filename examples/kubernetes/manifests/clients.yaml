# Remote clients of the group in members.yaml. They have no data, so their number can change at any time.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: quorate-client
  labels:
    app.kubernetes.io/name: quorate
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/component: client
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
        app.kubernetes.io/component: client
    spec:
      terminationGracePeriodSeconds: 40
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: service
          image: quorate-example:1
          ports:
            - name: http
              containerPort: 8080
          env:
            - name: HTTP_LISTEN
              value: 0.0.0.0:8080
            - name: QUORATE_ENDPOINTS
              value: quorate-0.quorate:7401,quorate-1.quorate:7401,quorate-2.quorate:7401
            - name: QUORATE_SECRET # kubectl create secret generic quorate --from-literal=secret=$(openssl rand -hex 32)
              valueFrom:
                secretKeyRef:
                  name: quorate
                  key: secret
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
            failureThreshold: 2
          resources:
            requests:
              cpu: 50m
              memory: 32Mi
            limits:
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
