from contextlib import closing

import pytest
from machines import Machines
from stand_in.native import built


@pytest.fixture(scope="module")
def machines():
    built()
    with closing(Machines()) as started:
        yield started
