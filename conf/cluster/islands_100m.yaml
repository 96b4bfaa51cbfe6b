# Like islands_1g, but the sites are connected at 100 Mbit/s.
defaults:
  - islands_1g

inter:
  bandwidth: 1.25e+7       # bytes per second: 100 Mbit/s
