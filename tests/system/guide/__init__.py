"""The commands of the guide, run as its chapters show them."""
