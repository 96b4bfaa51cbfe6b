import os

import pytest
from environments import HERE, close_servers
from joined_machines import Machines


@pytest.fixture
def machines(tmp_path, request):
    is_real = os.environ.get("TEST_REAL_PYTHON") or any(map(request.node.get_closest_marker, ("real_python", "gate")))
    with Machines(tmp_path, forks=not is_real) as machines:
        yield machines


@pytest.hookimpl(trylast=True)  # after the fixtures have ended their scripts
def pytest_runtest_teardown(nextitem):
    if nextitem is None or HERE not in nextitem.path.parents:
        close_servers()
