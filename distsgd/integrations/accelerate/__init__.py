"""Any method in a loop that uses Hugging Face's Accelerate."""

from distsgd.integrations.accelerate.preparing import make_elastic, prepare
from distsgd.integrations.accelerate.saving import load_state, save_model, save_state

__all__ = ["load_state", "make_elastic", "prepare", "save_model", "save_state"]
