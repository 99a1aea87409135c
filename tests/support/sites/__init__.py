"""Two sites, the links between them, and their ledger."""
