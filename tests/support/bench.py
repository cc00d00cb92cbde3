"""Runs `meridian bench` in the background."""

import json
import subprocess


class Bench:
    """Each keyword is an option of the command; `True` gives a flag."""

    def __init__(self, program: str, endpoint: str, **options: object) -> None:
        command = [program, "bench", "--endpoint", endpoint, "--output", "json"]
        for name, value in options.items():
            command += [f"--{name.replace('_', '-')}", *([] if value is True else [str(value)])]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE)

    def result(self) -> dict:
        return json.loads(self.process.communicate()[0])
