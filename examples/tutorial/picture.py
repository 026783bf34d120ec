"""Usage: picture.py PROGRAM SVG. Kills one leader of three members, stops the next, and draws that."""
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections import namedtuple
from contextlib import ExitStack
from pathlib import Path

Tick = namedtuple("Tick", "at replica token")
Event = namedtuple("Event", "at replica text")
TICKS_OF_A_LEADER = 5


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return f"127.0.0.1:{server.getsockname()[1]}"


def record(program, cleanup):
    directory = cleanup.enter_context(tempfile.TemporaryDirectory())
    addresses = [free_address() for _ in range(3)]
    ticks = []
    events = []

    def listen(replica, lines):
        for line in lines:
            if line.startswith("leading with token"):
                ticks.append(Tick(time.monotonic(), replica, int(line.split()[3].rstrip(","))))

    def start(replica):
        variables = {
            "QUORATE_FORM": ",".join(addresses),
            "QUORATE_LISTEN": addresses[replica],
            "QUORATE_DATA_DIR": f"{directory}/{replica}",
        }
        process = subprocess.Popen(program, env=variables, stdout=subprocess.PIPE, text=True)
        cleanup.callback(process.wait)
        cleanup.callback(process.kill)
        threading.Thread(target=listen, args=[replica, process.stdout], daemon=True).start()
        return process

    def wait_for_ticks(count):
        goal = len(ticks) + count
        deadline = time.monotonic() + 60
        while len(ticks) < goal:
            if time.monotonic() > deadline:
                sys.exit("no replica leads")
            time.sleep(0.2)
        return ticks[-1].replica

    processes = [start(replica) for replica in range(3)]
    for cause in [signal.SIGKILL, signal.SIGTERM]:
        leader = wait_for_ticks(TICKS_OF_A_LEADER)
        events.append(Event(time.monotonic(), leader, cause.name))
        processes[leader].send_signal(cause)
        wait_for_ticks(1)
        if cause == signal.SIGKILL:
            start(leader)
    wait_for_ticks(TICKS_OF_A_LEADER)
    return list(ticks), events


def draw(ticks, events):
    began = ticks[0].at
    length = ticks[-1].at - began
    rows = list(dict.fromkeys([tick.replica for tick in ticks] + [0, 1, 2]))

    def x(at):
        return round(100 + 630 * (at - began) / length)

    def y(replica):
        return 70 + 42 * rows.index(replica)

    def text(left, top, words, colour="#333"):
        return f'<text x="{left}" y="{top}" fill="{colour}">{words}</text>'

    yield '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 760 205" width="760"'
    yield ' font-family="sans-serif" font-size="13">'
    yield '<rect width="760" height="205" rx="6" fill="#fff" stroke="#ccc"/>'
    yield text(16, 25, "Each dot is a step of the leader's work. Sessions have the default of 5 s.")
    for number, replica in enumerate(rows, 1):
        yield text(16, y(replica) + 4, f"process {number}")
        yield f'<path d="M90 {y(replica)}H744" stroke="#ddd"/>'
    for tick in ticks:
        yield f'<circle cx="{x(tick.at)}" cy="{y(tick.replica)}" r="4.5" fill="#1a66b3"/>'
    for event in events:
        after = next(it for it in ticks if it.at > event.at and it.replica != event.replica)
        path = f"M{x(event.at)} {y(event.replica) - 22}V{y(after.replica)}H{x(after.at)}"
        yield f'<path d="{path}" fill="none" stroke="#b3261e" stroke-dasharray="3"/>'
        words = f"{event.text}: {after.at - event.at:.1f} s"
        yield text(x(event.at) + 6, y(event.replica) - 11, words, "#b3261e")
    for second in range(0, int(length) + 1, 5):
        yield text(x(began + second) - 8, 192, f"{second} s")
    yield "</svg>\n"


if __name__ == "__main__":
    with ExitStack() as cleanup:
        run = record(sys.argv[1], cleanup)
    Path(sys.argv[2]).write_text("\n".join(draw(*run)))
