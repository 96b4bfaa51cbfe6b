"""Users' models for the tests of the backend that captures CUDA graphs. They take the images of `digits`."""

import random

import torch
from torch import nn


class Around(nn.Module):
    """Two layers, with `function(self, h)` between them."""

    def __init__(self, function, **layers):
        super().__init__()
        self.first, self.last, self.function = nn.Linear(64, 12), nn.Linear(12, 10), function
        self.more = nn.ModuleDict(layers)
        self.register_buffer("seen", torch.zeros(12))

    def forward(self, images):
        return self.last(self.function(self, self.first(images.flatten(1)).relu()))


def dropping():
    norm = nn.BatchNorm2d(4)
    layers = nn.Conv2d(1, 4, 3), norm, nn.ReLU(), nn.Conv2d(4, 4, 3), norm, nn.Dropout(0.3), nn.Flatten()
    return nn.Sequential(*layers, nn.Linear(64, 10))


def lstm():
    return Around(
        lambda self, h: self.more.lstm(h.view(len(h), 3, 4))[0].flatten(1), lstm=nn.LSTM(4, 4, batch_first=True)
    )


def coloured():
    """Its first convolution has the channels last, and its second has not."""

    def convolved(self, h):
        h = self.more.first(h.view(-1, 3, 2, 2).contiguous(memory_format=torch.channels_last))
        return self.more.drop(self.more.second(self.more.drop(h).contiguous())).view(len(h), -1)

    return Around(
        convolved, first=nn.Conv2d(3, 3, 3, padding=1), second=nn.Conv2d(3, 3, 3, padding=1), drop=nn.Dropout()
    )


def hooked():
    model = Around(lambda self, h: h)
    model.first.weight.register_hook(lambda g: g * (torch.arange(64, device=g.device) % 2).float())
    return model


def rebinding():
    def centred(self, h):
        if self.training:
            self.seen = 0.9 * self.seen + 0.1 * h.detach().float().mean(0)
        return h - self.seen

    return Around(centred)


def delaying():
    def delayed(self, h):
        if self.training:
            self.before, self.seen = self.seen, h.detach().float().mean(0)
        return h - self.before

    model = Around(delayed)
    model.register_buffer("before", torch.zeros(12))
    return model


def viewing():
    def scaled(self, h):
        h = self.more.conv(h.view(-1, 3, 2, 2).contiguous(memory_format=torch.channels_last))
        return h.flatten(1) * self.more.conv.weight.view(3, -1).abs().mean()

    return Around(scaled, conv=nn.Conv2d(3, 3, 3, padding=1))


def quantized():
    return Around(lambda self, h: h * self.last.weight.detach().abs().sum())


def branching():
    return Around(lambda self, h: h if h.mean() > 0.2 else 2 * h)


def selecting():
    return Around(lambda self, h: h - h[h > 0].mean())


def drawing_on_the_host():
    return Around(lambda self, h: h + torch.randn(h.shape).to(h.device) if self.training else h)


def drawing_in_python():
    return Around(lambda self, h: h * (1 + 0 * random.random()))


def clamping():
    def clamp(self, h):
        self.last.weight.data.clamp_(-9, 9)  # which changes nothing yet
        return h

    return Around(clamp)
