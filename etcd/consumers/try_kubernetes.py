"""Runs Kubernetes' control plane on a group with kubeadm's certificates and flags.

Usage: try_kubernetes.py QUORATE_ETCD DIRECTORY_WITH_THE_PROGRAMS_OF_KUBERNETES
"""

import json
import os
import re
import secrets
import shutil
import ssl
import sys
from pathlib import Path
from urllib.request import Request

from group import Group, Trial, Writer, fetch, free_port, output, say, until

if len(sys.argv) != 3:
    sys.exit(__doc__)
PROGRAM, TOOLS = map(os.path.abspath, sys.argv[1:])
PKI, PORT, TOKEN = "member1/pki", free_port(), secrets.token_hex()
SERVER = f"https://127.0.0.1:{PORT}"
KUBECTL = [f"{TOOLS}/kubectl", "--kubeconfig=admin.conf", "--cache-dir=cache"]
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"


def prepare(member):
    """Lets kubeadm write the certificates and the manifest of one node. All nodes share the first one's authority for etcd."""
    directory, kubeadm = Path(member.name).absolute(), f"{TOOLS}/kubeadm"
    (directory / "pki/etcd").mkdir(parents=True)
    for file in Path(PKI).glob("etcd/ca.*"):
        shutil.copy(file, directory / "pki/etcd")
    node = {
        "kind": "InitConfiguration",
        # kubeadm takes no loopback address here. This one only ends up in files.
        "localAPIEndpoint": {"advertiseAddress": "192.0.2.1"},
        "nodeRegistration": {"name": member.name, "criSocket": f"unix://{directory}/unused"},
    }
    cluster = {
        "kind": "ClusterConfiguration",
        "kubernetesVersion": re.match(r"v[\d.]+", output(kubeadm, "version", "--output=short"))[0],
        "certificatesDir": f"{directory}/pki",
        "apiServer": {"certSANs": ["127.0.0.1"]},
        "etcd": {"local": {"dataDir": f"{directory}/data", "serverCertSANs": [member.host], "peerCertSANs": [member.host]}},
    }
    config = directory / "kubeadm.yaml"
    config.write_text("\n---\n".join(json.dumps({"apiVersion": "kubeadm.k8s.io/v1beta4"} | it) for it in (node, cluster)))
    output(kubeadm, "init", "phase", "certs", "all", "--config", config)
    variables = os.environ | {"KUBEADM_INIT_DRYRUN_DIR": str(directory)}
    output(kubeadm, "init", "phase", "etcd", "local", "--config", config, "--dry-run", env=variables)
    flags = re.findall(r"- (--\S+)", next(directory.rglob("etcd.yaml")).read_text())
    member.flags = [flag for flag in flags if "://" not in flag]


def api(path, body=None):
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
    request = Request(SERVER + path, body and json.dumps(body).encode(), headers)
    return fetch(request, ssl.create_default_context(cafile=f"{PKI}/ca.crt"))


def start_control_plane(trial, group):
    Path("tokens").write_text(f"{TOKEN},trial,trial,system:masters\n")
    output(*KUBECTL, "config", "set-cluster", "trial", f"--server={SERVER}", f"--certificate-authority={PKI}/ca.crt")
    output(*KUBECTL, "config", "set-credentials", "trial", f"--token={TOKEN}")
    output(*KUBECTL, "config", "set-context", "trial", "--cluster=trial", "--user=trial")
    output(*KUBECTL, "config", "use-context", "trial")
    flags = {
        "etcd-servers": ",".join(member.client for member in group.members),
        "etcd-cafile": f"{PKI}/etcd/ca.crt",
        "etcd-certfile": f"{PKI}/apiserver-etcd-client.crt",
        "etcd-keyfile": f"{PKI}/apiserver-etcd-client.key",
        "etcd-compaction-interval": "15s",
        "advertise-address": "127.0.0.1",
        "bind-address": "127.0.0.1",
        "secure-port": PORT,
        "tls-cert-file": f"{PKI}/apiserver.crt",
        "tls-private-key-file": f"{PKI}/apiserver.key",
        "token-auth-file": "tokens",
        "service-account-issuer": SERVER,
        "service-account-key-file": f"{PKI}/sa.pub",
        "service-account-signing-key-file": f"{PKI}/sa.key",
        "endpoint-reconciler-type": "none",
        # No kubelet runs, so the node never reports that it is ready.
        "disable-admission-plugins": "TaintNodesByCondition",
    }
    trial.start("kube-apiserver", [f"{TOOLS}/kube-apiserver", *(f"--{name}={value}" for name, value in flags.items())])
    until("the API server is ready", lambda: api("/readyz"))
    for name, *own in [("kube-scheduler",), ("kube-controller-manager", "--controllers=serviceaccount,deployment,replicaset")]:
        trial.start(name, [f"{TOOLS}/{name}", "--kubeconfig=admin.conf", "--secure-port=0", *own])


def scale(pods):
    output(*KUBECTL, "scale", "deployment/trial", f"--replicas={pods}")
    scheduled = "/api/v1/pods?fieldSelector=spec.nodeName=worker"
    until("the pods are scheduled", lambda: len(json.loads(api(scheduled))["items"]) == pods)
    say(f"a Deployment has {pods} scheduled pods")


with Trial() as trial:
    identity = f"{PKI}/etcd/healthcheck-client"
    group = Group(trial, PROGRAM, "https", [f"--cacert={PKI}/etcd/ca.crt", f"--cert={identity}.crt", f"--key={identity}.key"])
    for member in group.members:
        prepare(member)
    group.run(group.members[0])
    start_control_plane(trial, group)
    say(f"Kubernetes {json.loads(api('/version'))['gitVersion']} runs on one member")
    api("/api/v1/nodes", {"metadata": {"name": "worker"}, "status": {"allocatable": {"pods": "50"}}})
    output(*KUBECTL, "create", "deployment", "trial", "--image=unused")
    scale(5)

    trial.start("watch", [*KUBECTL, "get", "configmaps", "--watch", "--output=name"])
    with Writer(lambda number: api(CONFIG_MAPS, {"metadata": {"name": str(number)}})) as writer:
        group.grow(as_learners=True)
        # The controllers would lose their leases within this time.
        group.disturb(writer, outage_s=20)
    stored = sorted(int(it["metadata"]["name"]) for it in json.loads(api(CONFIG_MAPS))["items"])
    assert set(writer.acknowledged) <= set(stored), "acknowledged objects are missing"
    until("the watch has each object once", lambda: sorted(map(int, re.findall(r"configmap/(\d+)", Path("watch.log").read_text()))) == stored)
    say(f"all {len(stored)} objects are stored, and one watch has seen each once")
    scale(15)
