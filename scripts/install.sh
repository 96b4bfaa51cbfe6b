#!/bin/sh
# Make .venv and install distsgd with its development tools into it, at the versions of constraints.txt.
# `install.sh demo` leaves out the development tools. uv does the work if it is on the PATH, and otherwise pip.
# PYTHON names the interpreter to use; without it, that of .venv, or else Python 3.15 on the PATH.
set -eu
cd "$(dirname "$0")/.."

fits() {
    "$1" -c 'import sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null
}

# uv does not read pip's settings, so it would bypass a mirror that only pip knows.
only_pip_has_a_mirror() {
    [ -z "${UV_DEFAULT_INDEX:-}${UV_INDEX_URL:-}" ] && .venv/bin/python -m pip config list | grep -q '\.index-url='
}

install() {
    if command -v uv >/dev/null && ! only_pip_has_a_mirror; then
        uv pip install --quiet --python .venv "$@" && return
        echo "uv has failed. Trying pip, which has its own settings for mirrors." >&2
    fi
    .venv/bin/python -m pip install --quiet --disable-pip-version-check --no-compile "$@"
}

python="" kept=""
[ ! -e .venv/.runs ] || kept=.venv/bin/python
for candidate in ${PYTHON:-$kept python3.15 python3}; do
    if fits "$candidate"; then
        python=$candidate
        break
    fi
done
if [ -z "$python" ]; then
    found=$("${PYTHON:-python3}" --version 2>&1 || true)
    echo "distsgd needs Python 3.15 or later; found: ${found:-no python3}." >&2
    echo "Install one (e.g. uv python install 3.15) and run: make PYTHON=python3.15 ${1:-install}" >&2
    exit 1
fi

# Keep what `make demo` has installed, unless it was for another Python.
if [ ! -e .venv/.runs ] || [ "$(.venv/bin/python -VV 2>&1)" != "$("$python" -VV)" ]; then
    "$python" -m venv --clear .venv || {
        echo "$python cannot make virtual environments: install its venv module (e.g. apt-get install python3-venv)." >&2
        exit 1
    }
fi
if [ "${1:-}" = demo ]; then
    package=. done=.venv/.runs
else
    package='.[dev]' done=".venv/.runs .venv/.installed"
fi
echo "Installing $package into .venv with $("$python" --version); torch is large, so this can take some minutes."
if ! install --constraint constraints.txt --editable "$package"; then
    echo >&2
    echo "The packages could not be installed. If the registry cannot be reached, check the network or a proxy" >&2
    echo "(HTTPS_PROXY), or point pip at a mirror (PIP_INDEX_URL) or a folder of wheels (PIP_FIND_LINKS)." >&2
    exit 1
fi
# Compile only the modules that runs import. All of them would take minutes.
env -u PYTHONDONTWRITEBYTECODE .venv/bin/python -c 'import matplotlib.figure, pandas, torch._dynamo, torchvision'
touch $done
