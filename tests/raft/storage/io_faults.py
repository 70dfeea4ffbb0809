"""Makes a chosen file operation fail."""

#: The operations that can fail with ENOSPC.
NEED_SPACE = ("create", "write", "preallocate")


class Fault:
    """Fails one operation of the given kinds after `number` successes. With `lasts`, all later ones fail too.
    `after` records the operations after the first failure.
    """

    def __init__(self, number: int, code: int, kinds: tuple[str, ...] = ("",), *, lasts: bool = False) -> None:
        self.left = number
        self.code = code
        self.kinds = kinds
        self.lasts = lasts
        self.struck = False
        self.after: list[str] = []

    def __call__(self, operation: str) -> None:
        if self.struck:
            self.after.append(operation)
        if operation.startswith(self.kinds) and (self.lasts or not self.struck):
            self.left -= 1
            if self.left < 0:
                self.struck = True
                raise OSError(self.code, operation)
