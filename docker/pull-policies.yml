# The nodes that do not build the image extend one of these services, which .env selects. A variable in `pull_policy`
# would not do, because no value means "no policy".

services:
  # node1 builds the default image. No registry has it, so a pull would print errors.
  built:
    image: ${MUFAKAT_IMAGE:-mufakat:local}
    pull_policy: never

  # With a policy, `docker compose pull NODE` would not update an image that the host already has.
  given:
    image: ${MUFAKAT_IMAGE:-mufakat:local}
