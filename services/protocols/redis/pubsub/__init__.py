"""Publish/subscribe, and the redirected invalidations of client-side caching."""
