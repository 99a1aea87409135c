"""ZapFS on real OpenZFS, in a virtual machine: `make zfs`."""
