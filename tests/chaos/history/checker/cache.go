package main

// A register is one key of the cache. Every write has a unique value, so a comparison of values equals one of
// versions.
type register struct {
	// Value is empty while the key is absent.
	Value string
	// Version is 0 until a response has shown the version of the value. Redis shows none.
	Version int64
	// Highest is the highest version that a response has shown.
	Highest int64
}

func mattersToRegister(o operation) bool {
	return o.Kind != "read" || o.Outcome != unknown
}

func (r register) step(o operation) (register, bool) {
	switch o.Kind {
	case "read":
		next, isLegal := r.show(o.Version)
		return next, isLegal && o.Value == r.Value
	case "write":
		return r.write(o)
	case "swap":
		if r.Value == o.Expected {
			next, isLegal := r.write(o)
			return next, isLegal && o.Outcome != refused
		}
		next, isLegal := r.show(o.Version)
		return next, isLegal && o.Outcome != succeeded
	case "delete":
		wasPresent := r.Value != ""
		return register{Highest: r.Highest}, o.Outcome == unknown || wasPresent == (o.Outcome == succeeded)
	}
	panic("the cache has no operation " + o.Kind)
}

func (r register) write(o operation) (register, bool) {
	return register{Value: o.Value, Highest: r.Highest}.show(o.Version)
}

// show checks the version in a response. A value has one version, which exceeds those of all earlier values.
func (r register) show(version int64) (register, bool) {
	if version == 0 || version == r.Version {
		return r, true
	}
	return register{r.Value, version, version}, r.Value != "" && r.Version == 0 && version > r.Highest
}
