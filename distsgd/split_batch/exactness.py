"""The reasons why a split batch may not give the result of the script alone."""

from enum import IntFlag


class Inexact(IntFlag):
    """A set of such reasons. Checkpoints store these numbers."""

    UNRECORDED = 1
    LOCAL_STEPS = 2
    COMPRESSION = 4
    JOINED_BATCHES = 8
    FORCED_CUT = 16
    BATCH_NORM_PARTS = 32
    BATCH_NORM_STATISTICS = 64
    SKIPPED = 128
    DELAYED = 256
    REPEATED = 512
    CLEARED = 1024
    OTHER_LENGTH = 2048
    OTHER_LOSS = 4096
    SAME_SAMPLES = 8192
    OTHER_RESULT = 16384
    STEP_AHEAD = 32768
    AVERAGED_LOGS = 65536

    @property
    def texts(self) -> list[str]:
        """The clauses that follow "because"."""
        return [text for reason, text in TEXTS.items() if reason in self]


TEXTS = {
    Inexact.UNRECORDED: "a step was not exact under an earlier version, which did not record why",
    Inexact.LOCAL_STEPS: "the method has taken local steps instead of the script's own",
    Inexact.COMPRESSION: "the gradients were compressed",
    Inexact.STEP_AHEAD: "each gradient was computed one step ahead, at provisional weights",
    Inexact.JOINED_BATCHES: "one pass held samples of several of the script's batches, which may change its loss",
    Inexact.FORCED_CUT: "--set cut=true has cut batches whose loss may not follow from their parts",
    Inexact.BATCH_NORM_PARTS: "BatchNorm has normalized each machine's part of a batch by itself, as under DDP",
    Inexact.BATCH_NORM_STATISTICS: "BatchNorm's running statistics are a mean over the machines",
    Inexact.SKIPPED: "the script has skipped a batch, or one machine's part of it",
    Inexact.DELAYED: "some samples have missed their step",
    Inexact.REPEATED: "a step was repeated after a failure, and the script has counted its batches twice",
    Inexact.CLEARED: "the script calls zero_grad() before backward() inside accumulate()",
    Inexact.OTHER_LENGTH: "the sampler has given an epoch another number of batches than was expected",
    Inexact.OTHER_LOSS: "one step was cut although its loss had a term that needs the whole batch",
    Inexact.SAME_SAMPLES: "the dataset has given two machines the same samples",
    Inexact.OTHER_RESULT: "an added machine had begun to compute something else, before a check found that",
    Inexact.AVERAGED_LOGS: "a logged value was averaged over the parts of a batch, although no proof covers it",
}
