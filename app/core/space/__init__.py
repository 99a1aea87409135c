"""Where the disk space is: the categories, and the conditions that they raise."""
