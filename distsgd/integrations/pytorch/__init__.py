"""Trains an unchanged script with plain PyTorch or Fabric. Start reading at `script.py`."""
