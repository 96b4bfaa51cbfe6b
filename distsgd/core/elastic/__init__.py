"""Workers that may fail and return: how they find each other, who takes part, and their messages.

Each life of a worker has a new name, and only moves forward through the stages of `activity.py`. `lifecycle.py` drives
it, both for `run-experiment` and for a user's loop. `timing.py` lists the time limits.

    WAITING -> FOLLOWING -> RECEIVING -> MEMBER -> ENDING -> LEFT
                                |          |                  ^
                                +----------+---> EXCLUDED ----+

Membership:

- A numbered view at the meeting place lists the members (`rendezvous.py`). Any member may create the next one, and only
  one succeeds. Members that can reach a majority act first, so the side that is cut off loses.
- Only relayed workers need the meeting place to train. While it is down, members can leave but not join. If two groups
  have trained apart, the one with fewer steps joins the other.
- Only a worker with the current state may exclude others. An excluded worker takes a new name, and joins again.
- Heartbeats say what a worker is busy with. At `timeout_s`, those who wait leave out those who neither wait nor upload.
- A worker with NaN leaves by itself, before it sends (`guard.py`).

Means:

- If the view changes, members start a sum again. One that has finished it sends its result instead, so agreeing takes
  no extra round. The order of adding is gloo's, and the buckets are DDP's, so the bits are the same.
- Sums run in order on one thread, and several are under way at once. Each piece of a long mean is a sum of its own, so
  a worker that dies meanwhile counts in the first pieces only.
- A compressed mean is an attempt between two votes. If a message is missing, it goes on with zeros, and the second vote
  restores the error feedback and starts again. So no compression has code for failures, except `regroup`.

Joining:

- One member admits a worker alone. It creates the view after a mean, and sends its state. Nobody can finish the next
  mean without that member, so all use the new view.
- A handover is one snapshot (`snapshot.py`). It has the optimizer's state only where the workers' optimizers must be
  equal, or if the optimizer is not torch's and so may hold weights.
- A follower replays logged rounds with the method's own `outer`, so it gets the members' bits. `run-experiment` does
  not follow, because its results must agree with the simulator's model of a return.
- Each logged round has a mark: a checksum of a sample of the shared vectors. A returning worker finds the rounds that
  it lacks by its own mark, so restarts and network splits need no bookkeeping.
- Workers that begin together pass the newest state along a chain (`newest.py`), so it crosses each link once.
- A state has an origin: a random number from the start of its training. A checkpoint only replaces living workers of
  its own origin. Those of early releases all have the origin 0.
"""
