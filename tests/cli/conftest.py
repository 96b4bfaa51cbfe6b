import pytest
from joined_machines import Machines


@pytest.fixture
def machines(tmp_path):
    with Machines(tmp_path) as machines:
        yield machines
