"""Print the throughput that the model of `experiments plan` leaves to DiLoCo on 8 machines that fail.

python scripts/benchmark_surviving.py
"""

from itertools import product

from distsgd.runner.estimating.clock import Asked
from distsgd.runner.estimating.jobs import job_of
from distsgd.runner.estimating.methods import on_cluster
from distsgd.runner.estimating.plan import speed
from distsgd.runner.estimating.surviving import Hazard, restarting, surviving
from distsgd.runner.request.request import Request

CLUSTER = "nodes=8 gpus_per_node=1 cluster=cloud_10g cost.message_bytes=120000000 cost.seconds_per_gradient=0.1"
PERIODS, BANDWIDTHS = (1, 100, 5000), (1.25e7, 1.25e8, 1.25e10)
HAZARDS = Hazard(0.001, 300), Hazard(0.1, 300), Hazard(1, 300), Hazard(1, 10)


def main() -> None:
    print("Per cent, surviving / restarting. A column has one machine's failures, and its time to restart.\n")
    headers = (f"{each.per_hour:g} per hour, {each.restart_s:g} s" for each in HAZARDS)
    print(f"| period | link | {' | '.join(headers)} |\n|--:|--:|{'--:|' * len(HAZARDS)}")
    for period, bandwidth in product(PERIODS, BANDWIDTHS):
        [(_, config)] = on_cluster(Request.of([*CLUSTER.split(), f"cluster.inter.bandwidth={bandwidth}"]), ["diloco"])
        job = job_of(Asked(config, period))
        cells = (f"{100 * surviving(job, x).share:.1f} / {100 * restarting(job, x).share:.1f}" for x in HAZARDS)
        print(f"| {period} | {speed(bandwidth)} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
