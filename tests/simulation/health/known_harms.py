"""The seeds in which a verdict is known to do harm. A harm in any other seed fails the campaign.

A seed always draws the same conditions, so its cause outlasts other changes of the code. Each cause is one of the
limits in docs/operate/sick-nodes.md.
"""

#: The cause, by seed.
KNOWN_HARMS: dict[int, str] = {}
