"""The layouts in which disks or links are the limit instead of the cores."""
