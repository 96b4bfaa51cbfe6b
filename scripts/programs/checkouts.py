"""Finds the programs' code, packages and versions. `check_programs.py` describes the folder."""

import importlib.metadata
import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from programs.rows import Program

HERE = Path(__file__).resolve().parent


@dataclass(frozen=True, slots=True)
class Checkouts:
    """The folder with other people's code."""

    folder: Path

    def missing(self, program: Program) -> list[str]:
        files = [self.folder / name for name in self._files(program).values()]
        libraries = [name for name in program.libraries.split() if not self._version(program, name)]
        return [str(path) for path in files if not path.exists()] + libraries

    def copy(self, program: Program, target: Path) -> None:
        """Give a machine its own copy, because some scripts keep their data beside themselves."""
        for name, source in self._files(program).items():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(self.folder / source, target / name)

    def search_paths(self, program: Program) -> dict[str, str]:
        packages = self._packages(program)
        modules = [HERE / "startup", *packages, HERE.parents[1]]
        commands = [Path(sys.executable).parent, *(each / "bin" for each in packages), os.environ["PATH"]]
        return {"PYTHONPATH": os.pathsep.join(map(str, modules)), "PATH": os.pathsep.join(map(str, commands))}

    def versions(self, program: Program) -> str:
        versions = [f"{name} {self._version(program, name)}" for name in program.libraries.split()]
        if program.script and (git := self.folder / Path(program.script).parts[0] / ".git").exists():
            commit = subprocess.check_output(["git", "--git-dir", git, "rev-parse", "HEAD"], text=True)
            versions.insert(0, f"commit {commit[:8]}")
        return ", ".join(versions)

    def _files(self, program: Program) -> dict[str, str]:
        files = {program.script: program.script} if program.script else {}
        beside = (str(Path(program.script).with_name(each)) for each in program.beside.split())
        files |= {name: name for name in beside}
        if program.here:
            files[Path(program.here).name] = program.here
        if program.metric:
            name = f"{program.metric}/{program.metric}.py"
            files[name] = f"evaluate/metrics/{name}"
        return files

    def _packages(self, program: Program) -> list[Path]:
        return [self.folder / "packages" / name for name in (program.packages, "common") if name]

    def _version(self, program: Program, name: str) -> str:
        found = importlib.metadata.distributions(name=name, path=[*map(str, self._packages(program)), *sys.path])
        return next((each.version for each in found), "")
