"""The content of job.json: `job` (the id), `cluster`, `submitted`, `log` (submitit's folder) and `script`.

With launcher.independent, `workers` lists each rank's own `job`, `cluster`, `submitted` and `script`, or null if it has
no job. The run's `job` then names all arrays, such as 12,15.
"""

from distsgd.runner.runs.files import Row


def parts(record: Row) -> list[Row]:
    """Return one record for each job of a run."""
    if "workers" not in record:
        return [record] if record else []
    return [part for rank in range(len(record["workers"])) if (part := of_worker(record, rank))]


def of_worker(record: Row, rank: int) -> Row | None:
    """Return the record of the job in which a rank runs, or None if there is none."""
    if "workers" not in record:
        return record or None
    own = record["workers"][rank] if rank < len(record["workers"]) else None
    return own and {"log": record["log"], "worker": rank, **own}


def with_worker(record: Row, rank: int, own: Row | None) -> Row:
    """Return a run's record with another job for one rank, or with none."""
    workers = [own if at == rank else each for at, each in enumerate(record["workers"])]
    arrays = dict.fromkeys(each["job"].partition("_")[0] for each in workers if each)
    return record | {"job": ",".join(arrays), "workers": workers}
