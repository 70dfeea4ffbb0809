"""The process that hosts the services, and its HTTP application. `services.app` assembles them."""
