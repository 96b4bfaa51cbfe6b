"""The rule for inputs: the files that a user's code reads, itself or through a library, before it has written them."""

import os
import re
import sys
from pathlib import Path
from types import FrameType
from typing import Any

PYTHON = str(Path(os.__file__).parent)  # its standard library may lie below the working folder
NEVER = re.compile(rf"^/(dev(?!/shm)|proc|sys)/|^{re.escape(PYTHON)}/|-packages/|/(__pycache__|\.git)/")
OF_LIBRARIES = re.compile(r"^/(etc|usr)/|^/.*/\.|(^|/)\.\w.*/|cache[^/]*/|huggingface/|(models|datasets)--")


class OpenedFiles:
    """An audit hook that collects the paths that are `read` and `written`."""

    def __init__(self) -> None:
        self.read, self.written, self._working_folder = set[Path](), set[Path](), f"{Path.cwd()}/"

    def __call__(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event in ("open", "os.rename", "exec"):  # a module that is loaded by its path may open only its bytecode
            name = getattr(arguments[0], "co_filename", None) if event == "exec" else arguments[event != "open"]
            if isinstance(name, str | bytes | os.PathLike):
                writes = arguments[2] & os.O_ACCMODE if event == "open" else event == "os.rename"
                self.note(Path(os.path.abspath(os.fsdecode(name))), bool(writes), sys._getframe().f_back)  # noqa: PTH100

    def note(self, path: Path, writes: bool, frame: FrameType | None) -> None:
        if writes or (path not in self.written and self._is_input(str(path), frame)):
            (self.written if writes else self.read).add(path)

    def is_users(self, module: str, file: str) -> bool:
        return module == "__main__" or not (NEVER.search(file) or file.startswith("<") or module.startswith("distsgd."))

    def _is_input(self, path: str, frame: FrameType | None) -> bool:
        """What imports, tracebacks and distsgd read is none, and neither are a library's own settings and caches."""
        is_direct = True
        while frame and not self.is_users(module := str(frame.f_globals.get("__name__")), frame.f_code.co_filename):
            if frame.f_code.co_name == "_find_and_load" or re.match(r"linecache|distsgd\.(?!.*muting)", module):
                return False
            is_direct, frame = is_direct and module.startswith(("pathlib", "configparser", "distsgd.")), frame.f_back
        is_libraries = not is_direct and OF_LIBRARIES.search(path.removeprefix(self._working_folder))
        return bool(frame) and not (is_libraries or NEVER.search(path)) and os.path.isfile(path)  # noqa: PTH113
