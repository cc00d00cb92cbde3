"""An Ansible module that installs the rendered files of a node or a router. Tested by `tests/deploy/ansible`.

Invariants:

- A secret that exists on the host is never replaced or deleted. If it differs, nothing is written.
- The new files are validated together, with `--check-config`, before the first of them replaces an old one.
- The need for a restart is derived from the host alone, so an interrupted run leaves nothing forgotten.
"""

from __future__ import annotations

import base64
import contextlib
import errno
import os
import pathlib
import re
import shutil
import socket
import tempfile
import time
from typing import Any

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = """
module: meridian_files
short_description: Install the configuration, certificates and secrets of a Meridian node or router
description:
  - Neither starts nor restarts the service. Returns whether it C(is_running), and the units to C(restart).
options:
  service: {description: The service on this host., type: str, choices: [node, router], required: true}
  files: {description: The rendered files by name, in base64., type: dict, required: true}
  drop_in: {description: The systemd settings for the node's service or the router's socket., type: str}
  only_certificates: {description: Leave all other files as they are., type: bool, default: false}
"""

ETC = pathlib.Path("/etc/meridian")
PROGRAM_PATH = "/usr/local/bin:/usr/bin"
USER = "meridian"
# The command, the service unit, and the unit that receives the drop-in.
SERVICES = {
    "node": ("serve", "meridian.service", "meridian.service"),
    "router": ("router", "meridian-router.service", "meridian-router.socket"),
}
KEY_SETTING = re.compile(r'^((?:encryption|archive)_key|cluster_secret)_(?:file|command) *= *(".*")', re.M)
LISTEN_SETTING = re.compile(r'^(listen\w*) *= *"(.*):(\d+)"', re.M)
DATA_DIR_SETTING = re.compile(r'^data_dir *= *"(.*)"', re.M)
MULTILINE_STRING = re.compile(r"(\"{3}|'{3}).*?\1", re.S)
CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----(.*?)-----END", re.S)


def is_certificate(path: pathlib.Path) -> bool:
    """The process reloads these files without a restart."""
    return path.suffix == ".crt" or path.name in ("tls.key", "router.key")


def is_secret(path: pathlib.Path) -> bool:
    return path.parent == ETC and path.suffix != ".toml" and not is_certificate(path)


def read(path: pathlib.Path) -> bytes | None:
    return path.read_bytes() if path.exists() else None


def effective_lines(config: str) -> list[str]:
    """A running node no longer needs its seeds, so changing them does not justify a restart."""
    return [line for line in config.splitlines() if line.strip() and not re.match(r"#|seeds *=", line)]


def without_credentials(config: str) -> str:
    """Hides every value that can hold a credential: store options, key commands and passwords in URLs."""
    lines, is_in_options = [], False
    for line in MULTILINE_STRING.sub("<hidden>", config).splitlines(keepends=True):
        if line.startswith("["):
            is_in_options = "_options" in line
        elif is_in_options or re.search(r"_options|command|://[^/]*@|://.*\?", line):
            line = re.sub(r"=.*", "= <hidden>", line)
        lines.append(line)
    return "".join(lines)


class Service:
    def __init__(self, module: AnsibleModule) -> None:
        self.module = module
        self.command, self.unit, self.drop_in_unit = SERVICES[module.params["service"]]
        self.program = shutil.which("meridian", path=PROGRAM_PATH)
        self.config = ETC / f"{module.params['service']}.toml"
        self.drop_in = pathlib.Path(f"/etc/systemd/system/{self.drop_in_unit}.d/topology.conf")
        rendered = {ETC / name: base64.b64decode(text) for name, text in module.params["files"].items()}
        self.old_config = (read(self.config) or b"").decode(errors="replace")
        self.new_config = rendered[self.config].decode()
        # A host that is both a node and a router has the files of both.
        self.wanted = {path: data for path, data in rendered.items() if f'"{path}"' in self.new_config}
        self.wanted[self.drop_in] = (module.params["drop_in"] or "").encode()
        # The configuration is written last, because it refers to the other files.
        self.wanted[self.config] = rendered[self.config]
        self.changed = [path for path, data in self.wanted.items() if read(path) != data]
        if module.params["only_certificates"]:
            self.changed = list(filter(is_certificate, self.changed))
        self.pid = int(self.property(self.unit, "MainPID") or 0)

    def property(self, unit: str, name: str) -> str:
        return self.module.run_command(["systemctl", "show", "--value", "--property", name, unit])[1].strip()

    def secret_problems(self) -> list[str]:
        problems = [
            f"{path} differs from the rendered file, and the playbooks never replace a secret. Copy the "
            "cluster's own file into the directory `secrets`, and render again."
            for path in self.changed
            if is_secret(path) and path.exists()
        ]
        problems += [
            f"The rendered {self.config.name} no longer names this host's {setting.replace('_', ' ')}. "
            "Keep its setting in the topology, or list a former key among the old key files."
            for setting, value in KEY_SETTING.findall(self.old_config)
            if value not in self.new_config and (setting != "archive_key" or setting in self.new_config)
        ]
        authority = ETC / "ca.crt"
        if authority in self.changed and (trusted := CERTIFICATE.findall(read(authority) or b"")):
            rendered = CERTIFICATE.findall(self.wanted[authority])
            if not {b"".join(one.split()) for one in trusted} & {b"".join(one.split()) for one in rendered}:
                problems.append(
                    f"The rendered ca.crt has none of the authorities in {authority}, so the hosts would "
                    "reject each other. Distribute a bundle of the old and the new authority first."
                )
        return problems

    def data_problems(self) -> list[str]:
        old, new = (DATA_DIR_SETTING.findall(config) for config in (self.old_config, self.new_config))
        if (
            old
            and new
            and os.path.exists(f"{old[0]}/node.json")
            and not os.path.exists(f"{new[0]}/node.json")
        ):
            return [f"The node's data is in {old[0]}, not in {new[0]}. Stop it and move its data first."]
        return []

    def port_problems(self) -> list[str]:
        is_listening = self.pid or self.property(self.drop_in_unit, "ActiveState") == "active"
        own_ports = [port for _, _, port in LISTEN_SETTING.findall(self.old_config)] if is_listening else []
        problems = []
        for setting, host, port in LISTEN_SETTING.findall(self.new_config):
            try:
                with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    probe.bind((host.strip("[]"), int(port)))
            except OSError as error:
                if error.errno != errno.EADDRINUSE or port not in own_ports:
                    problems.append(
                        f"{host}:{port} is not available for {setting}: {error.strerror}. "
                        "Free the port, or change `port` or `bind` in the topology."
                    )
        return problems

    def config_problems(self) -> list[str]:
        """Runs `--check-config` as the service's user on copies of the files that would be in force."""
        with tempfile.TemporaryDirectory(prefix="meridian-", dir="/run") as staging:
            shutil.chown(staging, USER)
            config = self.new_config if self.config in self.changed else self.old_config
            for path in self.changed:
                pathlib.Path(staging, path.name).write_bytes(self.wanted[path])
                config = config.replace(f'"{path}"', f'"{staging}/{path.name}"')
            pathlib.Path(staging, self.config.name).write_text(config, encoding="utf-8")
            for file in pathlib.Path(staging).iterdir():
                shutil.chown(file, USER)
            check = [self.module.get_bin_path("runuser", required=True), "-u", USER, "--", self.program]
            check += [self.command, "--config", f"{staging}/{self.config.name}", "--check-config"]
            status, _, errors = self.module.run_command(check, cwd="/")
        return [errors.replace(staging, str(ETC)).strip()] if status else []

    def needs_restart_for(self, path: pathlib.Path) -> bool:
        if path == self.config:
            return effective_lines(self.old_config) != effective_lines(self.new_config)
        return not is_certificate(path)

    def has_old_binary(self) -> bool:
        try:
            return not (self.program and os.path.samefile(f"/proc/{self.pid}/exe", self.program))
        except OSError:
            return False

    def units_to_restart(self) -> list[str]:
        """A process is outdated if one of its files is, or will be, newer than it."""
        try:
            ticks = int(pathlib.Path(f"/proc/{self.pid}/stat").read_text().rsplit(")", 1)[1].split()[19])
        except OSError:
            return []
        started = time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + ticks / os.sysconf("SC_CLK_TCK")
        outdated = list(filter(self.needs_restart_for, self.changed))
        read_at_start = [path for path in self.wanted if path.exists() and not is_certificate(path)]
        outdated += [path for path in read_at_start if path.stat().st_mtime > started]
        if self.drop_in in outdated:
            # Restarting the router's socket also restarts the router.
            return [self.drop_in_unit]
        return [self.unit] if outdated else []

    def write(self, path: pathlib.Path) -> None:
        if not path.parent.exists():
            path.parent.mkdir()
            path.parent.chmod(0o755)
        descriptor, temporary = tempfile.mkstemp(prefix=".", dir=path.parent)
        try:
            with os.fdopen(descriptor, "wb") as file:
                file.write(self.wanted[path])
                file.flush()
                is_public = path == self.drop_in or path.suffix == ".crt"
                shutil.chown(temporary, "root", "root" if is_public else USER)
                os.chmod(temporary, 0o644 if is_public else 0o640)
                if path == self.config and path.exists() and not self.needs_restart_for(path):
                    os.utime(temporary, ns=(path.stat().st_atime_ns, path.stat().st_mtime_ns))
                os.fsync(descriptor)
            # Unlike a rename, a link fails if the file has appeared in the meantime.
            (os.link if is_secret(path) else os.replace)(temporary, path)
        finally:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(temporary)

    def diff(self) -> list[dict[str, str]]:
        if self.config not in self.changed:
            return []
        before, after = map(without_credentials, (self.old_config, self.new_config))
        name = str(self.config)
        return [{"before_header": name, "before": before, "after_header": name, "after": after}]


def run(module: AnsibleModule) -> dict[str, Any]:
    service = Service(module)
    problems = service.secret_problems() + service.data_problems() + service.port_problems()
    if service.changed and service.program and not problems:
        problems = service.config_problems()
    if problems:
        module.fail_json(msg=" ".join(problems))
    restart = service.units_to_restart()
    if not module.check_mode:
        for path in service.changed:
            service.write(path)
    return {
        "changed": bool(service.changed),
        "paths": [str(path) for path in service.changed],
        "has_new_certificates": any(map(is_certificate, service.changed)),
        "is_running": service.pid != 0,
        "has_old_binary": service.has_old_binary(),
        "restart": restart,
        "diff": service.diff() if module._diff else [],
    }


def main() -> None:
    options = {
        "service": {"type": "str", "choices": list(SERVICES), "required": True},
        "files": {"type": "dict", "required": True, "no_log": True},
        "drop_in": {"type": "str"},
        "only_certificates": {"type": "bool", "default": False},
    }
    module = AnsibleModule(options, supports_check_mode=True)
    try:
        module.exit_json(**run(module))
    except (OSError, LookupError) as error:
        module.fail_json(msg=f"The files in {ETC} cannot be installed: {error}")


if __name__ == "__main__":
    main()
