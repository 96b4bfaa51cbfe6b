"""The time limits of the code that survives failures. Users set two more: `detection_s` and `timeout_s`.

The limits of single connections are beside their code, in `core/network` and `core/meeting`.
"""

# -- who is alive
DETECTION_S = 10.0  # the default: a worker that is silent for so long is left out
TIMEOUT_S = 1800.0  # the default: the longest wait for a living worker, or for the meeting place
LONGEST_BEAT_S = 0.5  # between two heartbeats
MAJORITY_FIRST = 0.6  # those who hear most members act after this share of detection_s, so the cut-off side loses
MOST_EXCUSES = 3  # a slow place has one outage after the other, which would hide a dead worker forever

# -- the owner of a job with a split batch
FIRST_LOST_AFTER = 5  # times detection_s without a sign of the first machine's launcher. Then another takes over
HANGS_AFTER = 2  # times detection_s. The owner waits at least so long for a member that makes no progress,
SLOWEST_HELP = 5  # and so many times as long as its own longest recent step, with any evaluation
INSTANT_S = 1e-4  # a shorter wait is over

# -- records in the meeting place
BEATS_PER_RECORD = 4
REWRITTEN_S = 3.0  # a living worker rewrites its record within this time
FRESH_S = 30.0  # for readers outside the run, a worker is there if its record is younger than this
HALF_WRITTEN_S = 1.0  # a view that stays unreadable for so long is damaged

# -- joining
START_S = 60.0  # a run starts without the workers that have not appeared by then; they join later
DEAD_AFTER = 3  # all workers count as dead if no record has changed for this many times detection_s
SHORTEST_DEATH_S = 4.0  # even if their records are gone, because reading a record may fail once
FIRST_PAUSE_S, LONGEST_PAUSE_S = 1.0, 1800.0  # before a worker returns that keeps having NaN
FREE_RETURNS, CALM_HANDOVERS = 3, 10  # after so many returns in a row, each waits so many times the last handover

# -- leaving
HURRIED_S = 10.0  # after a signal, a worker waits for the others only so long. It then ends its step alone
CLOSING_S = 3.0  # the longest wait for the place to remove this worker's record
FINAL_PATIENCE = 3  # times detection_s. A training then ends without leaving its model in the meeting place

# -- when a worker speaks up
SHORT_WAIT_S = 3.0  # of a wait to join
LONG_WAIT_S = 20.0  # of a wait in training, and then of each that is twice as long
REPEAT_S = 600.0  # again, of a place that stays slow
UNSAVED_S = 600.0  # of a training in a bucket that has saved nothing
