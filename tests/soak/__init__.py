"""The soak test: an hour of mixed load, during which the use of every resource must level off."""
