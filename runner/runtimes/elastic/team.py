from distsgd.runner.moved import forward

forward(
    __name__,
    "distsgd.core.elastic.membership",
    Team="Membership",
    Seat="PeerSettings",
)
