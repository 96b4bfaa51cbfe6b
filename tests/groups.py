"""A pytest plugin that puts each test into exactly one group. CONTRIBUTING.md says what each group guards."""

import re
from fnmatch import fnmatch

import pytest
from needs import needs_of

LONG = {  # a slow test belongs to the first group with a pattern for its file
    "failures": """
        contract/test_attendance.py contract/test_bad_runs.py contract/test_elastic.py contract/test_kills.py
        contract/test_own_connections.py core/meeting/*
        own_loop/test_bad_workers.py own_loop/test_elastic_loop.py
        own_loop/test_failing_loops.py own_loop/test_in_a_bucket.py own_loop/test_machines_anywhere.py
        own_loop/test_catching_up_for_real.py own_loop/test_unequal_machines.py
        runner/runtimes/test_handover_memory.py core/elastic/*
        commands/test_firewalls.py commands/test_real_failures.py commands/test_separate_disks.py
    """,
    "join": "cli/*",
    "simulation": "simulation/*",
    "devices": "devices/*",
    "own-loop": "own_loop/* contract/test_own_loop.py",
    "frameworks": """
        examples/* runner/test_fine_tuning.py runner/test_like_transformers.py runner/data/test_chats_like_trl.py
        runner/runs/test_tracking.py
    """,
    "methods": "algorithms/* contract/* equivalence/* models/*",
    "commands": "api/* commands/* test_*.py",
    "runner": "core/* runner/*",
    "released": "released/*",
}
LONGEST = "test_whole_job.py", "test_split_adapters.py"  # one process runs a whole file, so these begin first
GROUPS = ["quick", "samples", "installed", "slurm", *LONG]
MAY_SKIP = {  # a pattern for the reason that the test gives, and why CI cannot run it
    "CUDA device": "CI has no GPU",
    "this kernel (delays packets|has no netem)": "of these two tests, each kernel can run only one",
    "root writes everywhere": "CI runs as root",
    "there is no IPv6 here": "containers often have none",
    "needs pdflatex": "CI has no TeX",
}


def group_of(item):
    is_slow, needs = item.get_closest_marker("slow"), needs_of(item)
    if not is_slow and not needs:
        return "quick"
    if item.get_closest_marker("gate"):
        return "samples"
    if "slurm" in needs:
        return "slurm"
    if not is_slow:
        return "installed"
    file = item.nodeid.partition("::")[0].removeprefix("tests/")
    for group, patterns in LONG.items():
        if any(fnmatch(file, pattern) for pattern in patterns.split()):
            return group
    raise pytest.UsageError(f"{item.nodeid} is slow and in no group; add its file to LONG in tests/groups.py")


def pytest_addoption(parser):
    parser.addoption("--group", action="append", choices=GROUPS, default=[], help="run only the tests of these groups")
    parser.addoption("--no-skips", action="store_true", help="a skipped test fails, unless tests/groups.py allows it")


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem():
    made = yield
    if isinstance(made, list):  # the cases of one function
        quick = [item for item in made if not item.get_closest_marker("slow")]
        for item in quick[1:]:
            if item.get_closest_marker("slow_after_first"):
                item.add_marker("slow")
    return made


def pytest_collection_modifyitems(config, items):
    groups = {item: group_of(item) for item in items}
    if config.option.group:
        config.hook.pytest_deselected(items=[item for item in items if groups[item] not in config.option.group])
        items[:] = [item for item in items if groups[item] in config.option.group]
    items.sort(key=lambda item: item.path.name not in LONGEST)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item):
    report = yield
    runs_elsewhere = needs_of(item) and not item.config.option.group
    if item.config.option.no_skips and not runs_elsewhere:
        refuse_skip(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    report = yield
    if collector.config.option.no_skips:
        refuse_skip(report)
    return report


def refuse_skip(report):
    if not report.skipped or hasattr(report, "wasxfail"):
        return
    *_, reason = report.longrepr
    if not any(re.search(pattern, reason) for pattern in MAY_SKIP):
        report.outcome = "failed"
        report.longrepr = f"{reason}\nThis test runs in no group. Make it run, or add it to MAY_SKIP in groups.py."
