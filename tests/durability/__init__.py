"""Each component has synced what it promises to be durable when its operation returns."""
