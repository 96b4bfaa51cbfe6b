"""The command `distsgd`. It needs only what the library needs, and only `fetch` loads torch.

`launcher.py` runs the server, holds a rank and restarts the command. It talks to the script through `core/joined.py`.

- Its decisions read no clock and do no I/O (`decisions.py`).
- Only the script decides when its state may go. The launcher asks it to leave through a file, because other launchers
  drop or double signals. That file keeps its room, so it works on a full disk.
- A `sitecustomize.py` reaches the script through any launcher (`startup/`).
- The script's own process drops output that cannot be written. A relay would break when the launcher is killed.
- A training has 64 ranks, most of them absent. So adding a machine is the same as a return.
- Each start renews its claim on a rank (`seat.py`), so of two copies of a folder only one gets it.
"""
