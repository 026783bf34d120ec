# Checks the host. Without these checks a missing part shows only as a timeout of a daemon.

# need PROGRAM:PACKAGE...
need() {
    local pair missing=
    for pair; do
        type -P "${pair%:*}" > /dev/null || missing+=", ${pair%:*} (${pair#*:})"
    done
    [ -z "$missing" ] || fail "this host lacks ${missing#, }"
}

check_host() {
    local controller directory kind
    [ "$(uname)" = Linux ] || fail "the cluster needs Linux"
    ((EUID == 0)) || fail "the cluster needs root"
    [[ $NODES = [1-9] ]] || fail "NODES has to be a number from 1 to 9"
    need ip:iproute2 nft:nftables {unshare,nsenter,setsid}:util-linux pgrep:procps \
        curl:curl python3:python3 dpkg:dpkg
    is_installed || need "${INSTALLERS[@]}"
    [[ $(python3 --version) =~ \ 3\.(1[1-9]|[2-9][0-9]) ]] || fail "Python is older than 3.11"
    for controller in cpu cpuset devices freezer memory pids; do
        [ -w "/sys/fs/cgroup/$controller/tasks" ] ||
            fail "this host lacks a writable cgroup v1 hierarchy for $controller:" \
                "boot it with systemd.unified_cgroup_hierarchy=0"
    done
    "${UNSHARE[@]}" true || fail "this host does not allow new namespaces"
    for kind in bridge veth; do
        unshare --net ip link add type $kind || fail "the kernel lacks links of the type $kind"
    done
    unshare --net nft -f "$HERE/kubernetes/dns.nft" || fail "the kernel lacks NAT with nftables"
    grep -qw overlay /proc/filesystems || fail "the kernel lacks overlayfs: \`modprobe overlay\`"
    for directory in "$HERE" "$DIR" "$TOOLS"; do
        [[ ! $directory =~ ^/(run|var/lib|var/log)/ ]] ||
            fail "the nodes cannot see $directory, because each has its own ${BASH_REMATCH[0]}"
    done
}
