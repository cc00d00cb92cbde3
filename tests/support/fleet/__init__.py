"""A load client that behaves like a fleet of applications with AWS SDKs, for the tests of overload."""
