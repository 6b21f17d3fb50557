"""Builds the program kvferry into the wheel."""

from __future__ import annotations

import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class BuildProgram(BuildHookInterface):  # type: ignore[type-arg]
    """Runs `go build ./cmd/node`."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        go = shutil.which("go") or shutil.which("/usr/local/go/bin/go")
        if go is None:
            wanted = next(line for line in Path(self.root, "go.mod").read_text().splitlines() if line.startswith("go "))
            sys.exit(f"kvferry: its program is written in Go, and there is no go on PATH: install Go {wanted[3:]} or newer, and try again")
        if version == "editable":  # the package is imported from the source tree
            folder = Path(self.root, "python", "kvferry", "bin")
        else:
            folder = self.folder = Path(tempfile.mkdtemp())
        program = folder / "kvferry"
        command = [go, "build", "-trimpath", "-ldflags", f"-s -w -X main.version={self.metadata.version}", "-o", str(program), "./cmd/node"]
        if subprocess.run(command, cwd=self.root).returncode != 0:
            sys.exit("kvferry: go build has failed, see above")
        platform = sysconfig.get_platform().replace("-", "_").replace(".", "_")
        build_data["tag"] = f"py3-none-{platform}"
        build_data["pure_python"] = False
        if version != "editable":
            build_data["force_include"][str(program)] = "kvferry/bin/kvferry"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        if version != "editable":
            shutil.rmtree(self.folder)
