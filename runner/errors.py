"""The errors that the commands report without a traceback.

DistsgdError
├── ConfigError           wrong input, found before anything starts
│   ├── DataError         a data set's files are wrong
│   ├── DoubtError        sbatch's test refuses a job
│   └── UnreachableError  SLURM does not answer
├── SubmissionError       SLURM rejected a job
│   └── LimitError        but may accept fewer, or later
├── QueueError            SLURM did not report the state of jobs
├── RunFailedError        a run failed
│   └── UnwritableError   because a file cannot be written
├── StackError            a process of several runs ended before they had all finished
├── InterruptedRunError   a signal stopped a run
├── HaltedError           a run saved a checkpoint and stopped
├── DeadlockError         virtual workers wait for each other
└── MissingRunsError      a claim lacks the runs that it needs
"""

import signal

from distsgd.errors import ConfigError as ConfigError
from distsgd.errors import DistsgdError as DistsgdError
from distsgd.errors import RunFailedError as RunFailedError
from distsgd.errors import UnwritableError as UnwritableError
from distsgd.errors import require as require


class DataError(ConfigError):
    """A data set is missing, incomplete or corrupt."""


class UnreachableError(ConfigError):
    """SLURM does not answer."""


class DoubtError(ConfigError):
    """`sbatch --test-only` refuses a job, which the real sbatch may still accept."""


class SubmissionError(DistsgdError):
    """SLURM rejected a job. The message has sbatch's output and says what to change."""


class LimitError(SubmissionError):
    """SLURM may accept fewer jobs now, or these later."""


class QueueError(DistsgdError):
    """SLURM did not report the state of jobs. The message is its output."""


class StackError(DistsgdError):
    """The process of several runs ended before they had all finished. Any one of them may be the cause."""


class InterruptedRunError(DistsgdError):
    """A signal (Ctrl-C, SIGTERM) stopped a run."""

    def __init__(self, number: int, how: str | None = None) -> None:
        self.number = signal.Signals(number)
        super().__init__(how or f"stopped by {self.number.name}")


class HaltedError(DistsgdError):
    """A run got the signal `number`, saved a checkpoint at `step` and stopped."""

    def __init__(self, step: int, number: int) -> None:
        self.step, self.signal = step, signal.Signals(number)
        super().__init__(f"stopped at step {step}, after {self.signal.name}")

    def __reduce__(self) -> tuple[type, tuple[int, int]]:
        return HaltedError, (self.step, int(self.signal))


class DeadlockError(DistsgdError):
    """No event is left, but some tasks still wait. The message says who waits for what."""


class MissingRunsError(DistsgdError, LookupError):
    """The requested runs do not exist, or have too few seeds."""
