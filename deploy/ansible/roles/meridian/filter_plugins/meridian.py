"""Filters that read files on the administration machine. The `file` lookup reads only text."""

from __future__ import annotations

import base64
import hashlib
import pathlib
from collections.abc import Callable
from typing import Any


def directory_files(directory: str) -> dict[str, str]:
    """The files of a directory by name, in base64."""
    files = pathlib.Path(directory).iterdir()
    return {file.name: base64.b64encode(file.read_bytes()).decode() for file in files if file.is_file()}


def file_digest(path: str) -> str:
    """The SHA-256 of a file, or an empty string if there is no such file."""
    file = pathlib.Path(path)
    return hashlib.sha256(file.read_bytes()).hexdigest() if file.is_file() else ""


class FilterModule:
    def filters(self) -> dict[str, Callable[..., Any]]:
        return {"meridian_directory_files": directory_files, "meridian_file_digest": file_digest}
