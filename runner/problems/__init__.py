"""What a worker minimises: the network, its loss and the local optimizer. Importing this does not import torch."""
