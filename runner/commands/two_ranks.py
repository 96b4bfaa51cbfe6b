"""Sums two numbers through gloo. `experiments doctor` starts this script twice."""

import os
import sys
from datetime import timedelta


def main() -> None:
    import torch
    import torch.distributed as dist

    rank, port, interface, timeout_s = sys.argv[1:]
    os.environ["GLOO_SOCKET_IFNAME"] = interface
    timeout = timedelta(seconds=float(timeout_s))
    dist.init_process_group("gloo", f"tcp://localhost:{port}", rank=int(rank), world_size=2, timeout=timeout)
    total = torch.tensor([float(rank) + 1])
    dist.all_reduce(total)
    assert total.item() == 3, total
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
