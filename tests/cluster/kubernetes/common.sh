# The directories of the cluster, and the functions that all scripts use.

HERE=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
CLUSTER=$HERE/cluster
TARGET=$(realpath -m "${CARGO_TARGET_DIR:-$HERE/../../target}")
DIR=$(realpath -m "${CLUSTER_DIR:-$TARGET/cluster/state}")
TOOLS=$(realpath -m "${CLUSTER_TOOLS:-$TARGET/cluster/tools}")
NODES=${NODES:-3}
export PATH=$TOOLS/bin:$PATH
export KUBECONFIG=$DIR/kubeconfig
export KUBECACHEDIR=$DIR/cache
export CLUSTER_DIR=$DIR
export CLUSTER_TOOLS=$TOOLS
# Nothing else of the caller's environment, such as a proxy, reaches the cluster.
CLEAN=(env -i "PATH=$PATH" "HOME=$DIR" "CLUSTER_DIR=$DIR" "CLUSTER_TOOLS=$TOOLS"
    "ETCD=${ETCD:-etcd}")

fail() {
    echo "cluster: $*" >&2
    exit 2
}

# within SECONDS COMMAND...: repeats the command until it succeeds.
within() {
    local end=$((SECONDS + $1))
    until "${@:2}" > /dev/null 2>&1; do
        ((SECONDS < end)) || fail "not within $1 s: ${*:2}"
        sleep 1
    done
}

# daemon NAME COMMAND...
daemon() {
    setsid "${@:2}" >> "$DIR/logs/$1.log" 2>&1 < /dev/null &
}

nodes() {
    seq "$(< "$DIR/nodes")"
}

check_no_cluster() {
    [ ! -e "$DIR" ] || fail "$DIR exists: run \`$CLUSTER down\`, or use it with RUNNING=1"
}
