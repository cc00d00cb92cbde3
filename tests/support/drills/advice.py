"""An operator who knows nothing but what `meridian status` prints, and runs the commands that it shows."""

import re
import shlex
import subprocess
import time
from typing import NamedTuple

from support.meridian import until

SECONDS = 180
PAUSE_S = 1
SERVICES = {"systemctl start meridian": False, "systemctl start meridian-router": True}


class Step(NamedTuple):
    advice: str
    command: str


class Status(NamedTuple):
    text: str
    # Whether `--check --strict` passes.
    passes: bool

    def says(self, words):
        return words in " ".join(self.text.split())

    def steps(self):
        """The next step, and then its alternative. Advice without a command is left out."""
        text = self.text.partition("\nNext: ")[2].replace(" \\\n", "")
        found = re.findall(r"((?:^\S.*\n)+)  (\S.*)\n", text, re.M)
        return [Step(" ".join(advice.split()), " ".join(command.split())) for advice, command in found]


class Operator:
    def __init__(self, layout):
        self.layout, self.log = layout, layout.folder / "operator.log"
        # The addresses of the hosts that cannot be reached.
        self.unreachable = set()
        # The commands that were run, without the flags that select the cluster.
        self.history = []

    def meridian(self, words):
        command = [self.layout.program, *words]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, text=True, capture_output=True)
        with open(self.log, "a") as log:
            log.write(f"{time.strftime('%X')} $ meridian {shlex.join(words)}\n{done.stdout}{done.stderr}\n")
        return done

    def status(self):
        done = self.meridian(["status", "--check", "--strict", *self.layout.cluster.options])
        return Status(done.stdout, done.returncode == 0)

    def follow(self, what, is_done, accepts):
        """Takes the first possible step that it `accepts`, until there is none and the status `is_done`."""

        def act():
            status = self.status()
            step = next((one for one in status.steps() if accepts(one) and self.is_possible(one)), None)
            if step:
                self.take(step)
            elif is_done(status):
                return status
            time.sleep(PAUSE_S)
            return None

        return until(what, act, SECONDS)

    def hosts(self, step):
        """The hosts that the advice for a `systemctl` command names."""
        addresses = re.findall(r"\d+\.\d+\.\d+\.\d+", step.advice)
        hosts = [host for host in self.layout.hosts if host.address in addresses]
        assert hosts and all(host.is_router == SERVICES[step.command] for host in hosts), step
        return hosts

    def is_possible(self, step):
        if step.command not in SERVICES:
            return True
        return all(host.address not in self.unreachable for host in self.hosts(step))

    def take(self, step):
        command = step.command.partition(" --cluster")[0]
        # The status repeats its advice while a server is starting.
        if command not in SERVICES or command not in self.history:
            self.history.append(command)
        if step.command in SERVICES:
            for host in self.hosts(step):
                host.start()
            return
        program, *words = shlex.split(step.command)
        assert program == "meridian", step
        done = self.meridian(words)
        assert done.returncode == 0, f"{step}:\n{done.stdout}{done.stderr}"
