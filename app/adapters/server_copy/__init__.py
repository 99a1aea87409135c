"""The files by which a server knows where its database and standbys are, and how recent they must be."""
