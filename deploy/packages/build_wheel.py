"""Writes the wheel into the current directory, and prints its name. `cargo xtask dist` runs this script.

The wheel has no Python code. An installer copies the binary to the environment's `bin` directory.
"""

import argparse
import base64
import hashlib
import pathlib
import stat
import time
import zipfile

# The name `meridian` belongs to an unrelated project on PyPI, which `pip install --upgrade` would install.
NAME = "meridian_database"
# A ZIP archive cannot record a time before 1980.
TIMESTAMP_MIN = 315_532_800

METADATA = """\
Metadata-Version: 2.1
Name: meridian-database
Version: {version}
Summary: The binary of Meridian, a multi-region, DynamoDB-compatible database
License: Apache-2.0
Classifier: Operating System :: POSIX :: Linux
Classifier: Topic :: Database :: Database Engines/Servers

Installs the `meridian` command. `meridian dev --in-memory` starts a DynamoDB endpoint for tests.
"""

WHEEL = """\
Wheel-Version: 1.0
Generator: cargo xtask dist
Root-Is-Purelib: false
Tag: {tag}
"""


def record_line(name: str, content: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
    return f"{name},sha256={digest},{len(content)}\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", type=pathlib.Path, required=True)
    parser.add_argument("--version", required=True)
    parser.add_argument("--platform", required=True)
    parser.add_argument("--timestamp", type=int, required=True)
    parser.add_argument("--licenses", type=pathlib.Path, nargs="+", required=True)
    options = parser.parse_args()

    stem, tag = f"{NAME}-{options.version}", f"py3-none-{options.platform}"
    script, info = f"{stem}.data/scripts/meridian", f"{stem}.dist-info"
    files = {
        script: options.program.read_bytes(),
        **{f"{info}/licenses/{path.name}": path.read_bytes() for path in options.licenses},
        f"{info}/METADATA": METADATA.format(version=options.version).encode(),
        f"{info}/WHEEL": WHEEL.format(tag=tag).encode(),
    }
    record = "".join(record_line(name, content) for name, content in files.items())
    files[f"{info}/RECORD"] = f"{record}{info}/RECORD,,\n".encode()

    modified = time.gmtime(max(options.timestamp, TIMESTAMP_MIN))[:6]
    with zipfile.ZipFile(f"{stem}-{tag}.whl", "w") as wheel:
        for name, content in files.items():
            entry = zipfile.ZipInfo(name, modified)
            entry.external_attr = (stat.S_IFREG | (0o755 if name == script else 0o644)) << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED)
        print(wheel.filename)


if __name__ == "__main__":
    main()
