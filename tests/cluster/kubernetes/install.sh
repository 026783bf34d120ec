# Fetches Kubernetes from conda-forge and containerd from the host's distribution, into TOOLS.

KUBERNETES=1.34
INSTALLERS=(micromamba:conda-forge apt-get:apt gcc:gcc)

# `pause` is installed last.
is_installed() {
    [ -x "$TOOLS/bin/pause" ]
}

install_tools() {
    ! is_installed || return 0
    need "${INSTALLERS[@]}"
    echo "installing Kubernetes $KUBERNETES into $TOOLS" >&2
    micromamba create -q -y -p "$TOOLS" -c conda-forge \
        kubernetes-{server,node,client}=$KUBERNETES runc cni-plugins coredns etcd
    install_containerd
    gcc -static -Os -o "$TOOLS/bin/pause" "$HERE/kubernetes/pause.c"
}

# The package is unpacked and not installed, so that no service starts on the host.
install_containerd() {
    mkdir -p "$TOOLS/deb"
    cd "$TOOLS/deb"
    apt-get -qq download containerd || fail "cannot download containerd: run \`apt-get update\`"
    dpkg -x containerd_*.deb .
    cp usr/bin/{containerd,containerd-shim-runc-v2,ctr} ../bin/
    cd ..
    rm -r deb
}
