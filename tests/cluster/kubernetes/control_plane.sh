# The control plane: etcd, the API server, the controllers, the scheduler and CoreDNS.

control_init() {
    local node
    isolate control
    mount --bind "$DIR" "$DIR"
    cd "$DIR"
    mount -o remount,bind,ro /
    echo "nameserver 10.96.0.11" > resolv.conf
    mount --bind resolv.conf /etc/resolv.conf
    [ ! -e /dev/kmsg ] || mount --bind /dev/null /dev/kmsg
    make_switch
    make_certificates
    make_kubeconfig
    start_api
    start_controllers
    start_dns
    for node in $(nodes); do
        node_start "$node"
    done
    touch started
    exec pause
}

make_switch() {
    local address
    ip link add switch address 02:00:00:00:00:01 type bridge
    for address in 10.200.0.1/24 10.96.0.{1,10,11,12,13}/32; do
        ip address add "$address" dev switch
    done
    ip link set switch up
}

make_certificates() {
    cat > kubeadm.yaml << END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 10.200.0.1}
nodeRegistration: {name: control, criSocket: "unix://$DIR/no.sock"}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(kubeadm version -o short | grep -o '^v[0-9.]*')
certificatesDir: $DIR/pki
encryptionAlgorithm: ECDSA-P256
END
    kubeadm init phase certs all --config kubeadm.yaml
}

make_kubeconfig() {
    local token
    token=$(< /proc/sys/kernel/random/uuid)
    echo "$token,admin,1,system:masters" > tokens.csv
    cat > kubeconfig << END
apiVersion: v1
kind: Config
current-context: it
clusters:
  - name: it
    cluster: {server: "https://10.200.0.1", certificate-authority: $DIR/pki/ca.crt}
users: [{name: it, user: {token: "$token"}}]
contexts: [{name: it, context: {cluster: it, user: it}}]
END
}

start_api() {
    daemon etcd env -u ETCD "$ETCD" --data-dir=/run/etcd
    daemon apiserver kube-apiserver --etcd-servers=http://127.0.0.1:2379 \
        --advertise-address=10.200.0.1 --secure-port=443 --service-cluster-ip-range=10.96.0.0/16 \
        --authorization-mode=RBAC --token-auth-file=tokens.csv --client-ca-file=pki/ca.crt \
        --feature-gates=SizeBasedListCostEstimate=false \
        --tls-cert-file=pki/apiserver.crt --tls-private-key-file=pki/apiserver.key \
        --service-account-issuer=https://kubernetes.default.svc.cluster.local \
        --service-account-key-file=pki/sa.pub --service-account-signing-key-file=pki/sa.key \
        --kubelet-preferred-address-types=InternalIP \
        --kubelet-client-certificate=pki/apiserver-kubelet-client.crt \
        --kubelet-client-key=pki/apiserver-kubelet-client.key
    within 180 kubectl get --raw /readyz
}

start_controllers() {
    local common=(--kubeconfig=kubeconfig --secure-port=0 --leader-elect=false)
    daemon controllers kube-controller-manager "${common[@]}" --root-ca-file=pki/ca.crt \
        --service-account-private-key-file=pki/sa.key --flex-volume-plugin-dir=/run/flex
    daemon scheduler kube-scheduler "${common[@]}"
}

start_dns() {
    {
        dns_server 10.96.0.11 ""
        dns_server 10.96.0.12 "cache 30"
        dns_server 10.96.0.13 "cache 30"
    } > Corefile
    nft -f "$HERE/kubernetes/dns.nft"
    daemon coredns coredns -conf Corefile
}

# There is no upstream server, so names outside of the cluster do not exist.
dns_server() {
    cat << END
cluster.local:53 {
    bind $1
    errors
    kubernetes cluster.local {
        kubeconfig $DIR/kubeconfig it
        pods insecure
        ttl 30
    }
    $2
    loadbalance
}
.:53 {
    bind $1
    template ANY ANY {
        rcode NXDOMAIN
    }
}
END
}
