"""The health model: conditions that components publish, and the verdict that every view renders."""
