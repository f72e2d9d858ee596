#!/usr/bin/env python3
"""Follows the standby, failover, failback and switchover of docs/standby.md word for word.

    tests/manual/failback.py PROGRAM

PROGRAM is the example `bank`. Both sites are secured clusters of three nodes. Each machine of the page is a directory,
and each site has a random loopback network. Only addresses and paths are replaced in the commands; `ssh`, `sudo` and
`systemctl` have stand-ins. The services of the archive and the standby run what the page's unit files say.

A command must succeed, and print what the page shows: `…` stands for any text, and a time for any time. If the page
shows nothing, it may print anything. Only the checks that a reader is told to repeat are repeated.
"""

import random
import re
import shlex
import subprocess
import sys
import threading
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent / "drills"))
from nodes import (
    Failure,
    Node,
    Testbed,
    create_certificates,
    free_address,
    kill_all,
    once,
    require,
    settle,
    start_all,
    wait_until,
)

PAGE = (Path(__file__).resolve().parents[2] / "docs/standby.md").read_text()
NETWORKS = {"east": "10.0.0.", "west": "10.1.0."}
PATIENCE_SECONDS = 120
REPEATED_CHECKS = r"bank (backup \S+ --verify|entities status|cluster plan)"
TIME = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ"

# `systemctl` only writes its request down. The test owns all processes, and carries it out before the next command.
STAND_INS = """set -e
bank() { "$PROGRAM" "$@"; }
sudo() { "$@"; }
ssh() ( cd "../$1"; shift; "$@" )
systemctl() { echo "${PWD##*/} $*" >> ../requests; }
"""


@dataclass
class Step:
    site: str
    command: str
    shown: list[str] = field(default_factory=list)


def steps_below(heading):
    section = PAGE.split(f"\n## {heading}\n")[1].split("\n#")[0]
    steps = []
    for block in re.findall(r"```console\n(.*?)\n *```", section, re.DOTALL):
        for line in map(str.strip, block.splitlines()):
            if prompt := re.fullmatch(r"(\w*)\$ (.*?)( +# .*)?", line):
                steps.append(Step(prompt[1], prompt[2]))
            else:
                steps[-1].shown.append(line)

    require(steps, f"the page has no commands below {heading!r}")
    return steps


def settings_in(file_name):
    """The assignments of a file that the page shows."""
    text = PAGE.split(f"/{file_name}\n")[1].split("```")[0]
    return dict(re.findall(r"^(\w+)=(.*)", text, re.MULTILINE))


def is_as_shown(shown, printed):
    def normalized(text):
        text = re.sub(TIME, "TIME", text.strip())
        return re.sub(r"is [0-2] s behind", "is at most 2 s behind", text)

    pattern = ".*".join(map(re.escape, normalized(shown).split("…")))
    return not shown or re.fullmatch(pattern, normalized(printed), re.DOTALL)


class Site:
    """Three nodes and an operator's machine."""

    def __init__(self, testbed, name, http_port, cluster_port):
        self.network = f"127.{random.randrange(1, 255)}.{random.randrange(256)}."
        self.machine = testbed.directory / f"{self.network}9"
        (self.machine / "srv/archives").mkdir(parents=True)

        hosts = {f"n{number}": f"{self.network}{number}" for number in (1, 2, 3)}
        certificates = create_certificates(testbed, name, hosts)
        seeds = ",".join(f"{host}:{cluster_port}" for host in hosts.values())
        settings = ["cluster.ring_size=12", f"cluster.seeds={seeds}"]

        self.nodes = []
        for node_name, host in hosts.items():
            addresses = (f"{host}:{http_port}", f"{host}:{cluster_port}")
            node = Node(testbed, node_name, settings, addresses=addresses, certificates=certificates)
            node.log = testbed.directory / f"{name}-{node_name}.log"
            node.data = testbed.directory / host / "var/lib/bank/data"
            node.data.parent.mkdir(parents=True)
            self.nodes.append(node)

        self.first = self.nodes[0]
        self.environment = self.first.environment | {"RINGWORK_NODE": self.first.url, "PROGRAM": testbed.program}

    def balance(self, account):
        path = f"/accounts/{account}/balance"
        wait_until(f"{path} answers", lambda: self.first.ask("GET", path).ok, PATIENCE_SECONDS)
        return self.first.json(path)


class Operator:
    """Types the commands of the page, and stands in for systemd."""

    def __init__(self, testbed):
        self.testbed = testbed
        self.http_port = free_address().split(":")[1]
        cluster_port = free_address().split(":")[1]
        self.sites = {name: Site(testbed, name, self.http_port, cluster_port) for name in NETWORKS}
        self.nodes = {node.http.split(":")[0]: node for site in self.sites.values() for node in site.nodes}
        self.services = {}
        self.background = {}

    def localized(self, text):
        """Replaces the page's addresses, and makes its paths relative to the directory of a machine."""
        networks = {NETWORKS[name]: site.network for name, site in self.sites.items()}
        text = re.sub(r"10\.[01]\.0\.", lambda found: networks[found[0]], text)
        text = re.sub(r" /(srv|var)/", r" \1/", text)
        return text.replace(":8098", f":{self.http_port}").replace("/etc/bank", str(self.testbed.directory))

    def follow(self, heading):
        print(f"## {heading}")
        for step in steps_below(heading):
            print(f"{step.site}$ {step.command}", flush=True)
            if step.command.endswith("&"):
                self.start_in_background(step)
            else:
                self.run(step)
                self.carry_out_requests()

    def launch(self, step, words):
        site = self.sites[step.site]
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        return self.testbed.spawn(words, cwd=site.machine, env=site.environment, text=True, **pipes)

    def words_of(self, command):
        """The words of a command that runs without a shell, so that a signal reaches the program itself."""
        program, *arguments = shlex.split(self.localized(command))
        require(Path(program).name == "bank", f"`{command}` does not run the bank")
        return [self.testbed.program, *arguments]

    def start_in_background(self, step):
        self.background[step.site] = self.launch(step, self.words_of(step.command.removesuffix("&")))

    def run(self, step):
        shown = self.localized("\n".join(step.shown))
        expected_code = 1 if step.command.startswith("diff ") else 0
        outcome = ""

        def succeeds():
            nonlocal outcome
            if step.command == "wait":
                process = self.background.pop(step.site)
            else:
                process = self.launch(step, ["bash", "-c", STAND_INS + self.localized(step.command)])

            printed, errors = process.communicate(timeout=PATIENCE_SECONDS)
            outcome = f"exited with {process.returncode}, and printed:\n{printed}{errors}"
            return process.returncode == expected_code and is_as_shown(shown, printed)

        seconds = PATIENCE_SECONDS if re.fullmatch(REPEATED_CHECKS, step.command) else 0
        try:
            wait_until(step.command, succeeds, seconds, pause=0.1)
        except Failure:
            raise Failure(f"`{step.command}` {outcome}\nThe page shows:\n{shown}") from None

    def carry_out_requests(self):
        requests = self.testbed.directory / "requests"
        if not requests.exists():
            return

        actions = {"start": self.start, "enable --now": self.start, "stop": self.stop, "disable --now": self.stop}
        for request in requests.read_text().splitlines():
            host, *action, unit = request.split()
            actions[" ".join(action)](host, unit)
        requests.unlink()

    def start(self, host, unit):
        if unit == "bank":
            if not self.nodes[host].runs():
                self.nodes[host].spawn()
        elif (host, unit) not in self.services:
            self.services[host, unit] = self.spawn_service(host, unit)

    def stop(self, host, unit):
        process = self.nodes[host].process if unit == "bank" else self.services.pop((host, unit))
        process.terminate()
        process.wait(PATIENCE_SECONDS)

    def spawn_service(self, host, unit):
        template, instance = unit.split("@")
        service = {key: value.replace("%i", instance) for key, value in settings_in(f"{template}@.service").items()}
        local_site = next(name for name, site in self.sites.items() if site.machine.name == host)
        asked_site = Path(service["EnvironmentFile"]).stem.replace("local", local_site)

        environment = dict(self.testbed.environment)
        for key, value in settings_in("east.env").items():
            environment[key] = self.localized(value.replace("east", asked_site).replace(NETWORKS["east"], NETWORKS[asked_site]))

        log = self.testbed.directory / f"{local_site}-{unit}.log"
        return self.testbed.spawn(self.words_of(service["ExecStart"]), log, cwd=self.sites[local_site].machine, env=environment)


def deposit(site, account, cents, idempotency_key):
    def is_acknowledged():
        return site.first.ask("POST", f"/accounts/{account}/deposit", {"cents": cents}, once(idempotency_key)).ok

    wait_until(f"a deposit for {account} is acknowledged", is_acknowledged, PATIENCE_SECONDS)


@contextmanager
def deposits_until_closed(site, account):
    """Deposits single cents during the block. Yields their idempotency keys; only the last may be unacknowledged."""
    keys = ["0"]
    has_ended = threading.Event()

    def keep_depositing():
        while not has_ended.wait(0.05):
            answer = site.first.ask("POST", f"/accounts/{account}/deposit", {"cents": 1}, once(keys[-1]))
            if answer.ok:
                keys.append(str(len(keys)))
            elif "closed" in answer.text or not site.first.runs():
                return

    client = threading.Thread(target=keep_depositing, daemon=True)
    client.start()
    try:
        yield keys
    finally:
        has_ended.set()
        client.join(PATIENCE_SECONDS)


def lose_east(operator):
    """Crashes east with one deposit that its archive lacks."""
    east, west = operator.sites.values()
    operator.stop(west.machine.name, "bank-archive@east")
    deposit(east, "bob", 30, "lost")
    kill_all(east.nodes)
    operator.start(west.machine.name, "bank-archive@east")


def require_balances(site, expected):
    balances = {account: site.balance(account) for account in expected}
    require(balances == expected, f"the balances are {balances}, and not {expected}")


def rehearse(testbed):
    operator = Operator(testbed)
    east, west = operator.sites.values()
    start_all(east.nodes + west.nodes)
    east.first.commit(2)
    west.first.commit(2)
    settle(east.nodes + west.nodes)

    deposit(east, "ann", 400, "before-the-archive")
    operator.follow("Set up a standby cluster")
    deposit(east, "ann", 100, "before-the-failover")
    wait_until("west has it", lambda: '{"cents":500}' in west.first.attempt("entities", "show", "accounts", "ann").stdout, PATIENCE_SECONDS, 0.1)

    lose_east(operator)
    operator.follow("Failover to the standby")
    deposit(west, "ann", 200, "after-the-failover")

    with deposits_until_closed(west, "carol") as keys:
        operator.follow("Failback to the original site")
    require(len(keys) > 1, "west has not served during the failback")

    # Retries count once, whichever cluster has seen the first attempt.
    deposit(east, "carol", 1, keys[-1])
    deposit(east, "ann", 200, "after-the-failover")
    balances = {"ann": 700, "bob": 0, "carol": len(keys)}
    require_balances(east, balances)

    operator.follow("Planned switchover without data loss")
    require_balances(west, balances)
    print(f"ok: {balances}")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with Testbed(str(Path(sys.argv[1]).resolve()), patience=PATIENCE_SECONDS) as testbed:
        rehearse(testbed)
