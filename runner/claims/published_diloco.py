"""DiLoCo's published values beside measured ones."""

from distsgd.runner.claims.evidence import Evidence
from distsgd.runner.claims.published import Comparison


def lines(evidence: Evidence, scale: str) -> list[list[str]]:
    return list(Comparison(evidence, "diloco", scale == "paper").diloco_lines())
