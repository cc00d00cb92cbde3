"""A node that is a cluster by itself, for tests that control how its process starts."""

import contextlib
import pathlib
import subprocess
import time

from support.meridian import Failed, call, create_table, free_ports, get, until

TABLE = "notes"


class SingleNode:
    """The files and the process of a node; leaving the `with` block kills the process."""

    def __init__(self, program, folder, settings="", partitions=1):
        self.partitions = partitions
        self.program, self.folder, self.process = program, pathlib.Path(folder).resolve(), None
        self.folder.mkdir(exist_ok=True)
        self.data, self.log = self.folder / "data", self.folder / "node.log"
        self.config, self.secret = self.folder / "node.toml", self.folder / "secret"
        self.clients, self.admin, self.peer = (f"127.0.0.1:{port}" for port in free_ports(3))
        self.url = f"http://{self.clients}"
        self.secret.write_text("the-secret-of-this-test\n")
        self.configure(settings)
        self.command = [program, "serve", "--config", self.config]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    def configure(self, settings):
        self.config.write_text(f"""node_id = 1
region = "eu-west-1"
listen_client = "{self.clients}"
listen_admin = "{self.admin}"
listen_peer = "{self.peer}"
data_dir = "{self.data}"
cluster_secret_file = "{self.secret}"
partitions = {self.partitions}
disk_free_bytes_min = 1000
{settings}
""")

    def spawn(self, **how):
        """Starts the process; `how` is for `Popen`."""
        with open(self.log, "w") as log:
            self.process = subprocess.Popen(self.command, **{"stdout": log, "stderr": log, **how})

    def starts(self, **how):
        """Starts the process and waits: true when the node is ready, false when the process has ended."""
        self.spawn(**how)
        deadline = time.monotonic() + 60
        while self.process.poll() is None:
            with contextlib.suppress(OSError, Failed):
                get(f"http://{self.admin}/health/ready")
                return True
            assert time.monotonic() < deadline, f"it neither serves nor ends:\n{self.log.read_text()}"
            time.sleep(0.005)
        return False

    def create(self, **how):
        """Starts a new cluster with one table."""
        self.spawn(**how)
        init = ["cluster", "init", "--nodes", "1"]
        until("the cluster is initialized", lambda: self.ask(*init).returncode == 0)
        until("the node is ready", lambda: get(f"http://{self.admin}/health/ready"))
        create_table(self.url, TABLE)

    def ask(self, *words):
        """Runs `meridian admin`."""
        access = ["--endpoint", f"http://{self.admin}", "--cluster-secret-file", self.secret]
        return subprocess.run([self.program, "admin", *access, *words], capture_output=True, text=True)

    def keys(self):
        items = call(self.url, "Scan", {"TableName": TABLE, "ConsistentRead": True}, 60)["Items"]
        return {item["id"]["S"] for item in items}

    def metric(self, name):
        lines = get(f"http://{self.admin}/metrics").splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(name))

    def stop(self):
        self.process.terminate()
        assert self.process.wait(60) == 0

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()


def contents(folder):
    """The content of every file below a folder, and None for every folder."""
    return {path: path.read_bytes() if path.is_file() else None for path in sorted(folder.rglob("*"))}
