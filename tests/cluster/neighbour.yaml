# Reserves a quarter of node 1. On equally used nodes the scheduler would spread the pods even if
# the rules of the manifest had no effect.
apiVersion: v1
kind: Pod
metadata:
  name: neighbour
spec:
  nodeName: node1
  containers:
    - name: pause
      image: pause:1
      resources:
        requests:
          cpu: 8
