"""The seeds in which a verdict is known to do harm. A harm in any other seed fails the campaign.

A seed always draws the same conditions, so its cause outlasts other changes of the code. Each cause is one of the
limits in docs/operate/sick-nodes.md.
"""

#: The cause, by seed.
KNOWN_HARMS: dict[int, str] = {
    321: (
        "All links begin to lose packets just before a distant leader hands over, so the group still looks calm. "
        "The leadership returns after 21 s."
    ),
}
