"""The image of the binary under test. Use it only in a test that is marked `root(namespaces=True)`."""

import json
import os
import pathlib
import shutil

from deploy.packages.support.packages import build, run, version_of


class Image:
    def __init__(self, program: str, folder: pathlib.Path) -> None:
        run("ip", "link", "set", "lo", "up")
        archive = build(program, folder / "out", "image")
        storage = [f"--root={folder}/storage", f"--runroot={folder}/run", "--storage-driver=vfs"]
        self.buildah = ["buildah", *storage]
        run(*self.buildah, "pull", f"oci-archive:{archive}")
        name = f"localhost/meridian:{version_of(program)}"
        self.container = run(*self.buildah, "from", "--pull-never", name).strip()
        self.settings = json.loads(run(*self.buildah, "inspect", self.container))["OCIv1"]["config"]
        # buildah would mount an anonymous volume instead of the one that a test names.
        run(*self.buildah, "config", "--volume=/var/lib/meridian-", self.container)
        # The container's files, as the test sees them.
        self.root = pathlib.Path(run(*self.buildah, "mount", self.container).strip())

    def command(self, *options: str, entry_point: list[str] | None = None) -> list[str]:
        """Runs the entry point with the arguments that follow."""
        start = [*self.buildah, "run", "--isolation=chroot", *options, self.container]
        return [*start, *(entry_point or self.settings["Entrypoint"])]

    def new_volume(self, directory: pathlib.Path, target: str) -> str:
        """Returns the option that mounts a new volume. As in Docker, the image determines its owner."""
        in_image = self.root / target.lstrip("/")
        shutil.copytree(in_image, directory)
        os.chown(directory, in_image.stat().st_uid, in_image.stat().st_gid)
        return f"--volume={directory}:{target}"
