package main

func Example() {
	main()
	// Output:
	// till asks for tea
	// tea costs 3.20
}
