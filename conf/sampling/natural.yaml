# The dataset names each sample's client, as with dataset.client=writer_id. Fewer shards than clients hold several each
_target_: distsgd.runner.data.splits.natural
