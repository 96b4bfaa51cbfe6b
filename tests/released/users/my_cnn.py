"""A user's model with few weights and many activations. Stored runs hash this file, so never change it."""

from torch import nn


def net(classes):
    layers = nn.Conv2d(1, 16, 3, padding=1, bias=False), nn.BatchNorm2d(16), nn.ReLU(), nn.AvgPool2d(4), nn.Flatten()
    return nn.Sequential(*layers, nn.Linear(64, classes))
