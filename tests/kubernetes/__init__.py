"""The Helm chart on real Kubernetes: `make kubernetes`."""
