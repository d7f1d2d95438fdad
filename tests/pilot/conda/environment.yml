name: train
channels: [conda-forge]
dependencies:
  - python=3.14
  - pip
  - tabulate
