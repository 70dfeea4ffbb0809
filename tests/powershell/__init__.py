"""An emulator for the PowerShell subset that the docs use, including the differences between 5.1 and 7.

    session        the interpreter
    commands       the cmdlets
    web, json      the encoding of HTTP requests and of JSON values
    errors         exceptions and error records
"""
