"""Deploys the tutorial's service with the commands of docs/kubernetes.md, as they stand there."""
import os
import re
import signal
import tempfile
from pathlib import Path

from commands import Failure, run

ROOT = Path(__file__).resolve().parents[2]
PROGRAM = "tutorial-probes"
TICK = re.compile(r"\[pod/(.*?)/.*with token (\d+)")


def follow(trial):
    trial.needs_leader = False  # the trial would wait for the counter of the example service
    page = (ROOT / "docs/kubernetes.md").read_text()
    section = page.partition("## Deploy your service")[2].partition("\n## ")[0]
    blocks = re.findall(r"```sh\n(.*?)```", section, re.S)
    deploy, delete_leader, remove = [it for it in blocks if "kubectl" in it]
    trial.kubectl("delete", "secret", "quorate")
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "quorate").symlink_to(ROOT)
        Path(directory, "billing").mkdir()

        def shell(script):
            kubectl = f'kubectl() {{ command kubectl -n {trial.namespace} "$@"; }}'
            script = f"cd {directory}/billing\n{kubectl}\n{script}"
            return run("timeout", 3 * trial.settings.patience, "bash", "-e", "-c", script)

        shell(deploy)
        ticks = TICK.findall(shell(delete_leader))
        leader, token = ticks[-1]
        if leader == ticks[0][0] or int(token) <= int(ticks[0][1]):
            raise Failure(f"no other pod leads with a larger token: {ticks}")

        # A deletion by force still sends SIGTERM, so also kill a leader without a warning.
        trial.kubectl("rollout", "status", "deployment/billing", "--timeout=5m")
        pod = next(it for it in trial.pods() if it.name == leader)
        os.kill(pod.process(PROGRAM), signal.SIGKILL)
        shell(f"{delete_leader.splitlines()[0]}\nuntil leading | grep -v {token}; do sleep 1; done")
        shell(remove)
