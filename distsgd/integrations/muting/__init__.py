"""Holds back the files and uploads of an added machine's script, and of any replay. Start reading at `stages.py`.

These modules are imported before the script begins, so they need neither torch nor a framework.

An added machine keeps saving, in a private folder. Without its checkpoints, it could not take over with the best model.
"""
