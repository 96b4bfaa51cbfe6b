"""Models whose forward pass moves their parameters to other memory, as cuDNN's LSTM does."""

import torch
from torch import nn


class Moving(nn.Linear):
    def __init__(self, classes, how: str = "not"):
        super().__init__(64, classes)
        self.how = how

    def forward(self, images):
        with torch.no_grad():
            if self.how == "set":
                self.weight.set_(self.weight.clone())
            elif self.how == "data":
                self.bias.data = self.bias.data.clone()
            elif self.how == "anew":
                self.bias = nn.Parameter(self.bias.clone())
        return super().forward(images.flatten(1))
