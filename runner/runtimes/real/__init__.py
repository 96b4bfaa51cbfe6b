"""Workers as real processes that communicate through torch.distributed. Start reading in `processes`."""
