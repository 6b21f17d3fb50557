
func TestTheChoicesOfANodeCanBePasted(t *testing.T) {
	s := shell{t, host{closedAddress(t), t.TempDir()}}
	s.keep("a $(x)", closedAddress(t))
	s.keep("b", closedAddress(t))
	s.want("drain", 1, `--node 'a \$\(x\)' or --node b`)
}
