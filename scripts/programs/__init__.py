"""The parts of `check_programs.py`. Start reading at `rows.py`."""
