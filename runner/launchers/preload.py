"""The fork server imports this module once, so that each rank starts with its imports already loaded."""

import distsgd.runner.launchers.process
import distsgd.runner.problems.quadratics  # noqa: F401
from distsgd import models  # noqa: F401
from distsgd.runner.settings.identity import ledger

ledger()  # each rank would take 20 ms to read it
