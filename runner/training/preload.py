"""The fork server imports this module once, so that each rank starts with its imports already loaded."""

import distsgd.runner.quadratics
import distsgd.runner.training.stacks
import distsgd.runner.training.train  # noqa: F401
from distsgd import models  # noqa: F401
