# What a run does when workers fail (docs/cluster.md), and failures to inject into a simulated or emulated run.
# `plan` is a list such as
#   - {worker: 3, dies_at_s: 12, returns_at_s: 20}       or node: [1, 4]
#   - {node: 1, pauses_at_s: 5, resumes_at_s: 9}
#   - {link: [2, 5], both_ways: true, from_s: 0, until_s: 30, loss: 0.01, bandwidth_factor: 0.5, latency_factor: 2}
_target_: distsgd.runner.cluster.failures.Failures
plan: []
collective: fail           # what a collective does if a worker is dead: fail | continue (without it)
timeout_s: 60              # the run fails after a collective has waited this long for a dead worker
detection_s: 0             # neighbours stop waiting for a worker's messages this long after it dies.
                           # Real processes leave out a worker that has been silent for this long; there, 0 means 10
return_state: neighbour    # a returning worker's parameters: neighbour (those of the next living rank) | checkpoint
                           # (its own last ones) | initial. It gets a new optimizer and that neighbour's step.
