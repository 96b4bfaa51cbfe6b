"""Virtual environments that link to some of the installed packages.

The frameworks import whatever optional package they find, and imports take most of a test's time.
The garbage collector would take a fifth of a short script's time, mostly to visit torch's objects at the exit.
So these interpreters collect seldom, and not at the exit.
"""

import atexit
import functools
import re
import shutil
import sysconfig
import tempfile
import venv
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

README = (Path(__file__).parents[2] / "README.md").read_text()
FOR_JOIN = "torch", *re.search(r"^pip install (.*) &&", README, re.MULTILINE)[1].split()
TRAINER = "transformers", "accelerate"
LIGHTNING = ("lightning",)
ONLY_FOR_GPUS = {"triton", "cuda-bindings"}  # torch imports them if it can; its builds for CPUs come without them
COLLECT_SELDOM = "import atexit, gc; gc.set_threshold(100_000); atexit.register(gc.freeze)\n"


def with_dependencies(names):
    for name in names:
        yield canonicalize_name(name)
        needs = map(Requirement, metadata.requires(name) or ())
        yield from with_dependencies(each.name for each in needs if not each.marker or each.marker.evaluate())


@functools.cache
def python_with(*names):
    """Return an interpreter that has only these packages, and those that the README installs for `join`."""
    folder = tempfile.mkdtemp(prefix="environment-")
    atexit.register(shutil.rmtree, folder)
    venv.create(folder, symlinks=True)
    site = Path(sysconfig.get_path("purelib", "venv", {"base": folder}))
    packages = map(metadata.distribution, {"distsgd", *with_dependencies([*FOR_JOIN, *names])} - ONLY_FOR_GPUS)
    owners = {file.parts[0]: each for each in packages for file in each.files}
    for name in owners.keys() - {"..", "__pycache__"}:
        (site / name).symlink_to(owners[name].locate_file(name))
    (site / "collect_seldom.pth").write_text(COLLECT_SELDOM)
    return f"{folder}/bin/python"
