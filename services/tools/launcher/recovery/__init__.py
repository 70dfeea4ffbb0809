"""The commands `backup`, `restore`, `recover` and `repair`."""
