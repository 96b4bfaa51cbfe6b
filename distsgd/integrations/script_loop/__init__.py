"""Trains a script that owns its loop, through its training loader. An adapter only has to find the script's objects.

A script replays each step that it has missed (`replay.py`), because its rate may follow any counter. A replay cannot
repeat earlier evaluations, so the variables that the training has changed are restored by value (`script_values.py`).
"""
