# A node: containerd and a kubelet. Its disk is the directory DIR/nodeN.

PROCESSORS=32

node_start() {
    ! init_of "node$1" > /dev/null || fail "node$1 runs already"
    daemon "node$1" "$CLUSTER" _ spawn "node$1" 1 node_init "$1"
    within 20 init_of "node$1"
    ip link add "cable$1" type veth \
        peer name eth0 address "02:00:00:00:01:0$1" netns "$(init_of "node$1")"
    ip link set "cable$1" master switch up
    ip route replace "10.244.$1.0/24" via "10.200.0.1$1"
}

# The link goes first, so that no peer sees its connections close.
node_kill() {
    ip link delete "cable$1"
    kill -9 "$(init_of "node$1")"
}

node_init() {
    isolate "node$1"
    mkdir -p "$DIR/node$1"/{lib,log,cni,tmp}
    cd "$DIR/node$1"
    mount --bind lib /var/lib
    mount --bind log /var/log
    replace_sysctls
    replace_processors
    mount --make-rshared /
    export TMPDIR=$PWD/tmp
    export XDG_RUNTIME_DIR=/run
    connect "$1"
    start_containerd "$1"
    start_kubelet "$1"
    exec pause
}

# The kubelet sets these host-wide values. It gets ordinary files, and the host keeps its values.
replace_sysctls() {
    local name
    for name in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops} \
        kernel/keys/root_max{keys,bytes}; do
        cat "/proc/sys/$name" > "/run/${name##*/}"
        mount --bind "/run/${name##*/}" "/proc/sys/$name"
    done
}

# The kubelet counts these directories. With the processors of a small host, the requests of the
# manifests would leave no room for scenarios side by side. Pods mount their own /sys.
# The directories have no topology, because the kubelet would write that into a real cpuset.
replace_processors() {
    local number
    mount -t tmpfs tmpfs /sys/devices/system
    for number in $(seq 0 $((PROCESSORS - 1))); do
        mkdir -p "/sys/devices/system/cpu/cpu$number"
    done
}

connect() {
    local other
    within 20 ip link set eth0 up
    ip address add "10.200.0.1$1/24" dev eth0
    ip route add 10.96.0.0/16 via 10.200.0.1
    for other in $(nodes); do
        [ "$other" = "$1" ] || ip route add "10.244.$other.0/24" via "10.200.0.1$other"
    done
    cat > cni/pods.conflist << END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{
    "type": "bridge", "bridge": "pods", "isDefaultGateway": true,
    "ipam": {"type": "host-local", "subnet": "10.244.$1.0/24"}}]}
END
}

start_containerd() {
    local image
    cat > containerd.toml << END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "$TOOLS/lib/cni", conf_dir = "$PWD/cni"}
END
    daemon "containerd$1" containerd --config containerd.toml
    within 60 ctr version
    for image in "$DIR"/images/*.tar; do
        ctr -n k8s.io images import "$image"
    done
}

start_kubelet() {
    cat > kubelet.yaml << END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
featureGates: {KubeletInUserNamespace: true}
authentication: {x509: {clientCAFile: $DIR/pki/ca.crt}}
authorization: {mode: AlwaysAllow}
clusterDomain: cluster.local
clusterDNS: [10.96.0.10]
resolvConf: ""
cgroupDriver: cgroupfs
failSwapOn: false
oomScoreAdj: 0
makeIPTablesUtilChains: false
volumePluginDir: /run/flex
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: "0%", imagefs.available: "0%"}
END
    daemon "kubelet$1" kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" \
        --node-ip "10.200.0.1$1" --housekeeping-interval=60s
}
