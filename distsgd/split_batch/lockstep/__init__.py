"""Steps for which the machines all need each other, as with local steps or compression."""
