"""Released scripts, and released results that programs use, keep their paths."""

from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
# From all three releases, except the first one's module emulated_hosts.py, which the second no longer had.
SCRIPTS = """
answer_questions.py benchmark_against.py benchmark_calibration.py benchmark_fidelity.py benchmark_gpu.py
benchmark_images.py benchmark_literature.py benchmark_methods.py benchmark_overhead.py benchmark_own_loop.py
benchmark_race_order.py benchmark_regret.py benchmark_reports.py benchmark_simulator.py benchmark_slow_links.py
benchmark_slurm.py benchmark_startup.py benchmark_tokens.py calibrate.py choose_rates.py configuring.py
draw_showcase.py gloo_processes.py install.sh link_efficiency.py measured_rows.py method_table.py model_sizes.py
plain_ddp.py plain_training.py predicted_and_measured.py published_bandwidth.py qualitative.py readme_figure.py
real_runs.py recommend_batched.py showcase.py sleeper.py slurm_box storm.py surviving.py text_baselines.py
tune_defaults.py update_ledger.py
"""


def test_every_released_script_exists():
    assert [name for name in SCRIPTS.split() if not (ROOT / "scripts" / name).is_file()] == []


@pytest.mark.parametrize("name", ["predicted_and_measured.csv", "link_efficiency.txt", "fidelity.md", "fidelity.png"])
def test_the_released_path_leads_to_the_result(name):
    assert (ROOT / "results" / name).samefile(ROOT / "results/simulator" / name)
