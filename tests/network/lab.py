"""The hosts and processes of one scenario: three members, two remote clients, and their proxies."""
import os, random, signal, subprocess, time
from time import monotonic as now

MEMBERS, CLIENTS = ["m1", "m2", "m3"], ["r1", "r2"]
PORT, SIDECAR_PORT, SUBNET = 7401, 15001, "10.77.0"
QUIET = dict(stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def run(*command, input=None):
    subprocess.run(command, input=input, text=True, check=True, stdout=subprocess.DEVNULL)


class Process:
    """One run of the binary on a host, with its log."""

    def __init__(self, lab, name, host, *arguments):
        path = f"{lab.directory}/logs/{name}.{len(lab.started)}"
        self.name, self.events, self.stops, self.ended = name, [], [], None
        self.leads, self.raft, self.level, self.read, self.session, self.rest = False, False, 0, 0, False, ""
        with open(path + ".log", "w") as out, open(path + ".err", "w") as err:
            self.child = subprocess.Popen([*lab.on(host), lab.binary, *arguments], stdin=subprocess.PIPE, stdout=out, stderr=err)
        self.log, self.error_path = open(path + ".log"), path + ".err"
        lab.started.append(self)

    def poll(self):
        *lines, self.rest = (self.rest + self.log.read()).split("\n")
        for line in lines:
            at, kind, *fields = line.split(" ")
            self.events.append((float(at), kind, fields))
            if kind in ("begin", "end"):
                self.leads = kind == "begin"
            elif kind in ("session", "lost"):
                self.session = kind == "session"
            elif kind == "raft":
                self.raft, self.level = fields[0] == "true", int(fields[2])
            elif kind == "read":
                self.read = max(self.read, float(fields[0]))
        return self

    def all(self, kind):
        return [(at, fields) for at, which, fields in self.events if which == kind]

    def order(self, line):
        self.child.stdin.write(f"{line}\n".encode())
        self.child.stdin.flush()

    def end(self, order=None):
        """Has the process end itself in the ordered way, or kills it."""
        self.ended = now()
        if order:
            self.order(order)
        else:
            self.child.kill()
        self.child.wait(30)

    def check_running(self):
        if self.child.poll() is not None:
            with open(self.error_path) as file:
                raise RuntimeError(f"{self.name} has ended by itself, with code {self.child.returncode}: {file.read()[-2000:]}")

    def processor_seconds(self):
        self.check_running()
        with open(f"/proc/{self.child.pid}/stat") as file:
            return sum(map(int, file.read().rpartition(")")[2].split()[11:13])) / os.sysconf("SC_CLK_TCK")

    def pause(self, seconds, meanwhile=lambda: None):
        self.child.send_signal(signal.SIGSTOP)
        began = now()
        meanwhile()
        time.sleep(max(0, began + seconds - now()))
        self.stops.append((began, now()))
        self.child.send_signal(signal.SIGCONT)


class Lab:
    """The hosts and processes of one scenario."""

    def __init__(self, binary, directory, network, disks):
        if network == "lbonly":
            os.environ["FAULTS_ONLY_ENDPOINTS"] = "1"
        is_late, network = network == "lblate", "lb" if network.startswith("lb") else network
        self.binary, self.directory, self.network = binary, directory, network
        self.hosts, self.numbers, self.started, self.live, self.proxies = {}, iter(range(100, 250)), [], {}, {}
        self.wires = []
        self.disks = disks
        run("mount", "-t", "tmpfs", "none", "/run")  # `ip netns` keeps its names there
        run("mount", "-t", "tmpfs", "none", directory)  # the disk is not under test
        os.mkdir(f"{directory}/logs")
        for name, content in ("hosts", ""), ("nsswitch.conf", "hosts: files\n"):  # no name server is ever asked
            with open(f"{directory}/{name}", "w") as file:
                file.write(content)
            run("mount", "--bind", f"{directory}/{name}", f"/etc/{name}")
        run("ip", "-batch", "-", input="link add net type bridge\nlink set net up\n")
        for name in MEMBERS + CLIENTS + ["lb"] * (network == "lb"):
            self.add_host(name)
        if network == "lb":
            for name in MEMBERS:
                self.nft(name, "only_lb", input=f"ip saddr {self.set(CLIENTS)} drop")
        proxied = {"front": MEMBERS, "mesh": MEMBERS + CLIENTS, "lb": ["lb"]}.get(network, [])
        for name in proxied:
            self.start_proxy(name)
        for name in MEMBERS + CLIENTS:
            if is_late and name in CLIENTS:
                self.until("the group works", lambda: all(self.live[it].poll().session for it in MEMBERS))
            self.start(name)

    def on(self, name):
        return ["nsenter", f"--net=/run/netns/h{self.hosts[name]}"]

    def ip(self, name):
        return f"{SUBNET}.{self.hosts[name]}"

    def set(self, names):
        return "{ " + ", ".join(map(self.ip, names)) + " }"

    def add_host(self, name):
        """Gives `name` a new namespace with a new address."""
        n = self.hosts[name] = next(self.numbers)
        run("ip", "-batch", "-", input=f"netns add h{n}\nlink add v{n} type veth peer name eth0 netns h{n}\nlink set v{n} master net up\n")
        run(*self.on(name), "ip", "-batch", "-", input=f"address add {self.ip(name)}/24 dev eth0\nlink set eth0 up\nlink set lo up\n")
        with open(f"{self.directory}/hosts", "r+") as file:  # The text never gets shorter.
            file.write("".join(f"{self.ip(host)} {host}\n" for host in self.hosts))
        if self.network.startswith("loss"):
            self.nft(name, "loss", input=f"ip protocol tcp numgen random mod 100 < {int(self.network[4:])} drop")
        if self.network.startswith("rtt"):
            self.delay(n, int(self.network[3:]) // 4)  # A round trip passes two links twice.
        if self.network == "mesh" or self.network == "front" and name in MEMBERS:
            redirect = f"tcp dport {PORT} redirect to :{SIDECAR_PORT}"
            outbound = f"meta mark != 1 {redirect}" if self.network == "mesh" else ""
            run(*self.on(name), "nft", "-f", "-", input=f"""table ip sidecar {{
                chain i {{ type nat hook prerouting priority -100; {redirect}
                }}
                chain o {{ type nat hook output priority -100; {outbound}
                }}
            }}""")

    def delay(self, n, milliseconds):
        run("ip", "-batch", "-", input=f"""tuntap add a{n} mode tap\ntuntap add b{n} mode tap\nlink add d{n} type bridge
            link set d{n} up\nlink set v{n} master d{n}\nlink set a{n} master d{n} up\nlink set b{n} master net up\n""")
        hub = f"{self.directory}/hub{n}"
        subprocess.run(["vde_switch", "--daemon", "--hub", "--tap", f"a{n}", "--sock", hub], check=True, **QUIET)
        wire = ["wirefilter", "-v", f"{hub}:tap://b{n}", "-d", f"{milliseconds}+1"]
        self.wires.append(subprocess.Popen(wire, **{**QUIET, "stdin": subprocess.PIPE}))

    def nft(self, name, table, seconds=None, input="", output=""):
        """Loads rules on a host, separated by `;`. With `seconds`, the kernel itself stops applying them after that time."""
        text = f"table ip {table}\ndelete table ip {table}\ntable ip {table} {{\n"
        if seconds:
            text += f"set on {{ type inet_proto; flags timeout; elements = {{ tcp timeout {round(seconds * 1000)}ms }}; }}\n"
        for hook, device, rules in ("input", "iifname", input), ("output", "oifname", output):
            text += f"chain {hook} {{ type filter hook {hook} priority 0;\n"
            for rule in filter(None, rules.split(";")):
                text += f"{device} eth0 {'ip protocol @on' if seconds else ''} {rule}\n"
            text += "}\n"
        run(*self.on(name), "nft", "-f", "-", input=text + "}\n")

    def new_proxy(self, name):
        arguments = [str(PORT), *(f"{self.ip(member)}:{PORT}" for member in MEMBERS)] if name == "lb" else [str(SIDECAR_PORT)]
        proxy = Process(self, f"proxy-{name}", name, "proxy", *arguments)
        self.until("a proxy starts", lambda: proxy.poll().events)
        return proxy

    def start_proxy(self, name):
        self.proxies[name] = self.new_proxy(name)
        self.proxies[name].order("listen")

    def start(self, name):
        addresses = [f"{member}:{PORT}" for member in MEMBERS]
        if name in MEMBERS:
            data = f"{self.disks.directory}/{name}/data" if self.disks else f"{self.directory}/{name}"
            arguments = ["member", name, data, *addresses]
        else:
            arguments = ["client", name, *([f"lb:{PORT}"] if self.network == "lb" else addresses)]
        self.live[name] = Process(self, name, name, *arguments)

    def until(self, what, condition, seconds=60):
        limit = now() + seconds
        while not condition():
            if now() > limit:
                raise TimeoutError(f"waited {seconds} s until {what}")
            time.sleep(0.1)

    def holder(self, names):
        holders = [name for name in names if self.live[name].poll().leads]
        return holders[0] if len(holders) == 1 else None

    def raft_leader(self):
        leaders = [name for name in MEMBERS if self.live[name].poll().raft]
        return leaders[0] if len(leaders) == 1 else None

    def settle(self):
        """Waits until both elections have one holder, and each process has a session and has just read."""
        since = now()

        def is_settled():
            for process in self.live.values():
                process.check_running()
            works = all(it.poll().read > since and it.session for it in self.live.values())
            return works and self.holder(MEMBERS) and self.holder(CLIENTS) and self.raft_leader() and self.live["m1"].level >= 2

        self.until("all processes work", is_settled)

    def victim(self, role):
        """Moves Raft's leadership as `role` requires, and returns the victim."""
        for _ in range(10):
            self.settle()
            holder, raft = self.holder(MEMBERS), self.raft_leader()
            if role == "c":
                return self.holder(CLIENTS)
            if holder and raft and (holder == raft) == (role == "hl"):
                return raft if role == "l" else holder
            if holder:
                self.live[holder if role == "hl" else random.choice([it for it in MEMBERS if it != holder])].order("lead")
            time.sleep(1)
        raise TimeoutError("Raft's leadership does not move")
