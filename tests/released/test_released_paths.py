"""Released scripts, and released results that programs use, keep their paths."""

from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
# From all five releases, except the first one's module emulated_hosts.py, which the second no longer had.
SCRIPTS = """
answer_questions.py benchmark_against.py benchmark_auto.py benchmark_by_speed.py benchmark_calibration.py
benchmark_codecs.py benchmark_compressed_mean.py benchmark_deadline.py benchmark_doubling.py benchmark_fidelity.py
benchmark_fine_tuning.py benchmark_gpu.py benchmark_images.py benchmark_join.py benchmark_learning.py
benchmark_literature.py benchmark_long_links.py benchmark_methods.py benchmark_overhead.py benchmark_own_loop.py
benchmark_peers.py benchmark_race_order.py benchmark_regret.py benchmark_reports.py benchmark_returns.py
benchmark_simulator.py benchmark_slow_links.py benchmark_slurm.py benchmark_startup.py benchmark_tokens.py calibrate.py
chat_tuning.py choose_rates.py configuring.py contest/contestants.py contest/kept.py contest/referee.py
contest/rematch.py contest/report.py contest/rules.py contest/standings.py contest/training.py count_bucket_requests.py
count_memory.py draw_showcase.py fine_tuning.py firewalls.py gloo_processes.py install.sh link_efficiency.py
map_claims.py measured_rows.py memory/live_bytes.py memory/worker_life.py method_table.py model_sizes.py
networks/delay_line.py networks/internet.py networks/reserved_port.py networks/s3_proxy.py networks/s3_server.py
peers/cpu_time.py peers/forks.py peers/life.py peers/loop.py peers/resident.py peers/rows.py peers/training.py
peers/with_torchft.py peers/workloads.py plain_ddp.py plain_training.py predicted_and_measured.py published_bandwidth.py
qualitative.py race.py readme_figure.py real_runs.py recommend_batched.py showcase.py sleeper.py slurm_box storm.py
study_intervals.py suite/__init__.py suite/data.py suite/halves.py suite/held_out.py suite/kept.py suite/loop.py
suite/low_rate.py suite/parts.py suite/report.py suite/seen.py suite/tuned.py suite/ways.py surviving.py
text_baselines.py timing/benchmarking.py timing/codec_seconds.py timing/simulating.py trainings/auto_tasks.py
trainings/own_loops.py trainings/paced_sft.py trainings/returning.py trainings/slowed.py trainings/storm_at_places.py
tune_defaults.py update_ledger.py
"""


def test_every_released_script_exists():
    assert [name for name in SCRIPTS.split() if not (ROOT / "scripts" / name).is_file()] == []


@pytest.mark.parametrize("name", ["gpt_ddp", "gpt_diloco", "hf_accelerate", "hf_trainer", "with_lightning"])
def test_every_released_example_exists(name):
    assert (ROOT / f"docs/examples/{name}.py").is_file()


@pytest.mark.parametrize("name", ["predicted_and_measured.csv", "link_efficiency.txt", "fidelity.md", "fidelity.png"])
def test_the_released_path_leads_to_the_result(name):
    assert (ROOT / "results" / name).samefile(ROOT / "results/simulator" / name)
