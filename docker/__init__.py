"""Deployment files for Docker, Kubernetes and systemd, and the monitoring setup."""
